# shellcheck shell=bash disable=SC2034
ABOUT="the repository's key has expired and kubelet-config has another CPU policy: the plan is refused until both are mended. The upgrade then leaves another tool's CoreDNS and the network plug-in's token alone, and shows no token of a probe"

TOKEN=/etc/cni/net.d/plug-in-kubeconfig
SCHEDULER=/etc/kubernetes/manifests/kube-scheduler.yaml

before() {
  local renewal
  since 32 "$TO" || die "a kubeadm before 1.32 cannot skip an add-on: run this with --programs"
  dns_service_renamed
  coredns_pods > "$LOGS/coredns.json"
  on cp1 sed -i 's|^        path: /livez|&\n        httpHeaders: [{name: X-Auth, value: s3cret}]|
    s|^    - kube-scheduler|&\n    - --kube-api-burst\n    - "77"|' "$SCHEDULER"
  on w1 tee "$TOKEN" <<< old

  split_start deb
  split_used w1
  is_offered "$TO"
  key_expires w1
  config_map_edit kubelet-config kubelet '. + "cpuManagerPolicy: static\n"'
  within 120 "the edited scheduler" on cp1 pgrep --full -- '--kube-api-burst 77'
  { planned -o json || true; } > "$LOGS/refused.json"
  holds '[.refusals[].rule] | unique == ["kubelet-state", "package-lists"]' < "$LOGS/refused.json" || die "other gates are closed: see $LOGS/refused.json"
  { liftlock doctor -o json || true; } | holds 'any(.checks[]; .check == "packages" and .state != "ok")' || die "liftlock doctor misses the failed refresh"
  renewal=$(jq --raw-output '.refusals[].message | capture("`(?<command>curl [^`]*)`").command' "$LOGS/refused.json")
  on w1 sh -c "$renewal"
  config_map_edit kubelet-config kubelet 'sub("cpuManagerPolicy: static\n"; "")'
  planned -o json > "$LOGS/odd.json"
}

# key_expires NODE: signs the repositories with a key that was extended, and gives the node a copy
# from before the extension
key_expires() (
  need gnupg apt-utils
  GNUPGHOME=$(mktemp --directory)
  export GNUPGHOME
  trap 'gpgconf --kill all; rm -r "$GNUPGHOME"' EXIT
  gpg --batch --passphrase '' --faked-system-time 20240101T000000 --quick-generate-key packages ed25519 sign 1y
  gpg --armor --export | on "$1" install -D -m 0644 /dev/stdin /etc/apt/keyrings/kubernetes.asc
  gpg --batch --quick-set-expire "$(gpg --list-keys --with-colons | awk -F: '$1 == "fpr" { print $10 }')" never
  for folder in "$STATE"/split/*/*/*/deb; do
    gpg --armor --export > "$folder/Release.key"
    release=$(apt-ftparchive release "$folder")
    gpg --clearsign <<< "$release" > "$folder/InRelease"
  done
  on "$1" sed -i 's|trusted=yes|signed-by=/etc/apt/keyrings/kubernetes.asc|' "$SPLIT_LIST"
)

fault() {
  reaches w1 drain
  on w1 tee "$TOKEN" "$TOKEN.new" <<< renewed
}

proof() {
  holds 'any(.edits[]; .fate == "left-alone" and (.file | names("coredns")))' < "$LOGS/odd.json" || echo "the plan does not say that CoreDNS is left alone"
  [ "$(coredns_pods)" = "$(cat "$LOGS/coredns.json")" ] || echo "kubeadm has changed CoreDNS"
  [ "$(on w1 cat "$TOKEN" "$TOKEN.new" | xargs)" = "renewed renewed" ] || echo "the files of the network plug-in were put back"
  happened step-remarked w1 "$TOKEN" || echo "the token was not renewed during the lease"
  on cp1 grep -q s3cret "$SCHEDULER" || echo "the header of the probe is lost"
  on cp1 grep -q -- --kube-api-burst=77 "$SCHEDULER" || echo "the value of a flag is lost"
  grep -q X-Auth "$LOGS/odd.json" || echo "the plan does not list the header of the probe"
  lacks s3cret cat "$LOGS"/{odd.json,history.json,coordinator.log} || echo "the token of the probe has left the node"
}
