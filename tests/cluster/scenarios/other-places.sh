# shellcheck shell=bash disable=SC2034
ABOUT="certificates are in Kubespray's folder, etcd's data is behind a symbolic link, each node has a second container runtime, and each Node has the full name of its host"
CERTIFICATES=/etc/kubernetes/ssl ETCD_DATA=/var/lib/etcd-data

named() { echo "$PREFIX$1.liftlock.test"; }

before_kubeadm() {
  # The kubelet resolves the name of its Node, so the name must be in /etc/hosts.
  echo "$(node_address "$1") $(named "$1")" | on "$1" tee --append /etc/hosts
  # /etc/kubernetes/pki becomes a link to certificatesDir, as with Kubespray. The link is needed
  # because `kubeadm join` ignores certificatesDir and writes the CA to /etc/kubernetes/pki.
  on "$1" mkdir -p "$CERTIFICATES" /srv/etcd
  on "$1" ln -s "$CERTIFICATES" /etc/kubernetes/pki
  on "$1" ln -s /srv/etcd "$ETCD_DATA"
}

before() {
  local node
  # The second container runtime starts only now, because `kubeadm init` and `kubeadm join` refuse
  # to choose between two runtimes. The second runtime must answer on its socket, because a starting
  # kubelet waits for the answer.
  for node in $(nodes); do
    on "$node" mkdir -p /run/crio
    on "$node" systemd-run --unit=crio containerd --address /run/crio/crio.sock --root /var/lib/crio --state /run/crio/state
  done
}

proof() {
  local folder
  kubectl_ get nodes "$(named cp1)" "$(named w1)" > /dev/null || echo "a Node has another name"
  folder=$(on cp1 sh -c 'ls -d /etc/kubernetes/tmp/liftlock-*/ | tail -n 1')
  on cp1 test -s "$folder/files$CERTIFICATES/apiserver.crt" || echo "the certificates in $CERTIFICATES are not in the backup $folder"
  on cp1 test -L /etc/kubernetes/pki || echo "/etc/kubernetes/pki is no longer a link"
  on cp1 test -s /srv/etcd/member/snap/db || echo "etcd's data is no longer behind the link"
}
