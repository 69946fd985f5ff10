# shellcheck shell=bash disable=SC2034
# shellcheck source=scenarios/dnf.sh
. "$HERE/scenarios/dnf.sh"
ABOUT="only the kubelet has the registry's credentials, the runtime has its own sandbox image, /var is noexec, and dnf checks the signature of its repositories"
END=raised ACCEPT=() ON_FAILURE=halt REGISTRY=yes

# The sandbox image of kubeadm is nowhere to be had.
before_kubeadm() {
  on "$1" ctr --namespace k8s.io images tag "$(sandbox_image "$FROM")" liftlock.test/sandbox:1
  on "$1" sed -i 's|sandbox_image = .*|sandbox_image = "liftlock.test/sandbox:1"|' /etc/containerd/config.toml
  on "$1" systemctl restart containerd
}

before() {
  local node
  split_start rpm
  repositories_sign
  registry_locks
  for node in $(nodes); do
    dnf_used "$node"
    printf 'repo_gpgcheck=1\ngpgkey=%srepodata/repomd.xml.key\n' "$(split_url "$FROM" rpm)" | on "$node" tee --append "$REPO_FILE"
    on "$node" ctr --namespace k8s.io images remove "$(sandbox_image "$FROM")"
    on "$node" mount -o remount,bind,noexec /var
    on "$node" systemctl restart liftlock-agent
  done
  on cp1 tee /var/lib/kubelet/config.json <<< '{"auths": {"https://registry.k8s.io": {"auth": "'"$(printf nodes:s3cret | base64)"'"}}}'
  on w1 install -D /dev/stdin /opt/providers/fixed << 'PROVIDER'
#!/bin/sh
grep -q CredentialProviderRequest && [ "$1 $USER_NAME" = "get nodes" ] || exit
echo '{"kind": "CredentialProviderResponse", "apiVersion": "credentialprovider.kubelet.k8s.io/v1", "cacheKeyType": "Registry",
  "auth": {"*.k8s.io": {"username": "nodes", "password": "s3cret"}}}'
PROVIDER
  on w1 tee /opt/providers.yaml << 'YAML'
apiVersion: kubelet.config.k8s.io/v1
kind: CredentialProviderConfig
providers:
  - {name: fixed, apiVersion: credentialprovider.kubelet.k8s.io/v1, matchImages: ["*.k8s.io"], defaultCacheDuration: 1m,
     args: [get], env: [{name: USER_NAME, value: nodes}]}
YAML
  on w1 tee /etc/default/kubelet <<< 'KUBELET_EXTRA_ARGS=--image-credential-provider-config=/opt/providers.yaml --image-credential-provider-bin-dir=/opt/providers'
  kubelet_restart w1
  within 60 "the agents" agents_connected
}

repositories_sign() (
  need gnupg
  GNUPGHOME=$(mktemp --directory)
  export GNUPGHOME
  trap 'gpgconf --kill all; rm -r "$GNUPGHOME"' EXIT
  gpg --batch --passphrase '' --quick-generate-key packages rsa2048 sign never
  for folder in "$STATE"/split/*/*/*/rpm/repodata; do
    gpg --armor --export > "$folder/repomd.xml.key"
    gpg --armor --detach-sign "$folder/repomd.xml"
  done
)

registry_locks() {
  on registry python3 -W ignore -c 'import crypt; print("nodes:" + crypt.crypt("s3cret", crypt.mksalt(crypt.METHOD_BLOWFISH, rounds=16)))' |
    on registry tee /srv/htpasswd
  docker restart --time 0 "${PREFIX}registry"
  within 60 "the locked registry" on cp1 sh -c "curl --silent http://$(node_address registry):5000/v2/ | grep UNAUTHORIZED"
}

fault() { :; }

proof() {
  local node
  for node in $(nodes); do
    happened step-remarked "$node" rehearsal passed kubelet || echo "$node has not rehearsed"
  done
  happened step-remarked cp1 "$(sandbox_image "$TO")" || echo "kubeadm has not missed its sandbox image"
  lacks s3cret cat "$LOGS"/{history.json,coordinator.log,agent-*.log} || echo "the registry's password was logged"
}
