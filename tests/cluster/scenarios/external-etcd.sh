# shellcheck shell=bash disable=SC2034
ABOUT="etcd runs on a machine of its own, and kubeadm does not manage it: a silent member refuses the plan. Then its data is rehearsed and backed up, and the upgrade is undone"
EXTERNAL_ETCD=etcd UNDONE=yes

before_kubeadm() {
  [ "$1" = cp1 ] || return 0
  machine etcd
  etcd_program | on etcd install -m 0755 /dev/stdin /usr/local/bin/etcd
  certificates_make
  # The command returns when etcd is ready.
  on etcd systemd-run --unit=etcd --property=Type=notify /usr/local/bin/etcd --data-dir=/var/lib/etcd \
    --listen-client-urls="$(etcd_url)" --advertise-client-urls="$(etcd_url)" --client-cert-auth \
    --trusted-ca-file=/srv/pki/etcd/ca.crt --cert-file=/srv/pki/etcd/server.crt --key-file=/srv/pki/etcd/server.key
}

# certificates_make: makes a CA for etcd, a certificate for etcd, and a certificate for the API
# server. The API server's files get the names that kubeadm normally uses.
certificates_make() {
  on etcd bash -euc '
    mkdir -p /srv/pki/etcd
    cd /srv/pki
    openssl req -x509 -newkey rsa:2048 -nodes -days 365 -subj /CN=etcd-ca -keyout etcd/ca.key -out etcd/ca.crt
    for name in etcd/server apiserver-etcd-client; do
      openssl req -x509 -CA etcd/ca.crt -CAkey etcd/ca.key -newkey rsa:2048 -nodes -days 365 -subj "/CN=${name#etcd/}" \
        -extensions usr_cert -addext "subjectAltName=IP:$0" -addext extendedKeyUsage=serverAuth,clientAuth \
        -keyout "$name.key" -out "$name.crt"
    done' "$(node_address etcd)"
  on cp1 mkdir -p "$CERTIFICATES"
  on etcd tar -c -C /srv/pki etcd/ca.crt apiserver-etcd-client.crt apiserver-etcd-client.key | on cp1 tar -x -C "$CERTIFICATES"
}

before() {
  since 32 "$FROM" || die "a kubeadm before 1.32 cannot rehearse everything: run this with --programs"
  etcdctl_ cp1 member add silent --learner --peer-urls=http://127.0.0.1:2480
  refused external-etcd
  planned --accept external-etcd -o json | holds 'all(.plan.nodes[].steps[]; .step | test("etcd") | not)' ||
    die "the accepted plan has a step for etcd"
  etcdctl_ cp1 member remove "$(etcdctl_ cp1 member list | awk -F, '/unstarted/ { print $1 }')"

  rehearsed with-image
  verdicts_are with-image not-rehearsed
  # As on Kubespray's control planes, which have etcd's programs and not its image.
  etcd_program | on cp1 install -m 0755 /dev/stdin /usr/local/bin/etcd
  on cp1 sh -c 'ctr --namespace k8s.io images list --quiet | grep /etcd: | xargs ctr --namespace k8s.io images remove'
  rehearsed with-program
  verdicts_are with-program not-rehearsed
}

# Without a rehearsal of the data, the undo would need `--accept data-loss`.
after() {
  check_raised "$TO"
  with_consent undo
}

proof() {
  on cp1 test ! -e /etc/kubernetes/manifests/etcd.yaml || echo "kubeadm has added an etcd to cp1"
  on cp1 grep -qF -- "--etcd-servers=$(etcd_url)" /etc/kubernetes/manifests/kube-apiserver.yaml || echo "the API server uses another etcd"
  on etcd journalctl --no-pager --unit etcd > "$LOGS/etcd.log" 2>&1
}
