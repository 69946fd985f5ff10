# shellcheck shell=bash
# An image registry on a machine of its own. The nodes pull the images of the later versions from it.

images_of() { "$(programs "$1")/kubeadm" config images list --kubernetes-version "$1" 2> /dev/null; } # VERSION

later_images() {
  local version
  for version in "${VIA[@]}" "$TO"; do images_of "$version"; done | sort -u | grep --invert-match --line-regexp --fixed-strings --file <(images_of "$FROM")
}

# registry_start: moves these images from the nodes to the registry. After a restart, it demands the
# passwords in its /srv/htpasswd if there is such a file.
registry_start() {
  local address node image images
  address=$(node_address registry):5000
  mapfile -t images < <(later_images)
  container registry --entrypoint sh "$NODE_IMAGE" -c '
    echo "{version: 0.1, storage: {filesystem: {rootdirectory: /srv/registry}}, http: {addr: \":5000\"}}" > /srv/registry.yaml
    [ ! -e /srv/htpasswd ] || export REGISTRY_AUTH=htpasswd REGISTRY_AUTH_HTPASSWD_REALM=test REGISTRY_AUTH_HTPASSWD_PATH=/srv/htpasswd
    exec docker-registry serve /srv/registry.yaml'
  within 60 "the registry" on cp1 curl --silent --fail "http://$address/v2/"
  for image in "${images[@]}"; do on cp1 ctr --namespace k8s.io images push --plain-http "$address/${image#*/}" "$image"; done
  for node in $(nodes); do
    printf 'server = "http://%s"\n[host."http://%s"]\n' "$address" "$address" |
      on "$node" install -D --mode=644 /dev/stdin "/etc/containerd/certs.d/${image%%/*}/hosts.toml"
    # containerd also lists each image under its ID.
    on "$node" ctr --namespace k8s.io images list | awk -v images=" ${images[*]} " '
      { digest[$1] = $3; if (index(images, " " $1 " ")) later[$3] }
      END { for (name in digest) if (index(images, " " name " ") || (name ~ /^sha256:/ && digest[name] in later)) print name }' |
      on "$node" xargs ctr --namespace k8s.io images remove --sync
  done
}

# check_pulled: checks that every node has downloaded a layer
check_pulled() {
  local node
  docker logs "${PREFIX}registry" > "$LOGS/registry.log" 2>&1
  for node in $(nodes); do
    grep --quiet "^$(node_address "$node") .*GET /v2/kube-proxy/blobs/" "$LOGS/registry.log" || { echo "$node has pulled nothing"; return 1; }
  done
}
