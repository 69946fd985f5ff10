# shellcheck shell=bash
# Makes the container images as archives for `ctr images import`. No image builder is needed. Each
# version has one archive. It contains the app's image and all images that
# `kubeadm config images list` prints.
#
# Each image has two layers: the base (a static busybox) and the image's own files. The etcd image
# has either the release that kubeadm asks for, or Debian's etcd.

APP_IMAGE=liftlock.test/app:1
IMAGES_KEY=$(digest "${BASH_SOURCE[0]}" "$HERE"/images/*)
SOMETIME=2021-01-13T13:20:00Z
# Dozens of Go programs share a few processors. With these settings, they spend less time on waking
# threads and collecting garbage.
GO_SETTINGS=(GOMAXPROCS=1 GOGC=300)

image_archive() { echo "$CACHE/$(image_archive_name "$1")"; } # VERSION
image_archive_name() { echo "images-$IMAGES_KEY-$(made_from "$1" $(etcds "$1") $(! has_coredns || echo coredns))/$1.tar"; } # VERSION

images() { # VERSION...
  local version
  for version in "$@"; do
    [ -e "$(image_archive "$version")" ] && continue
    need busybox-static iptables nftables conntrack ipset netbase gcc libc6-dev
    cached "$(image_archive_name "$version")" image_archive_make "$version"
  done
}

image_archive_make() { # INTO VERSION
  local into=$1 version=$2 work=$1.work ref name
  rm -rf "$work"
  mkdir -p "$work/archive"
  layer "$work/base" base_files
  for ref in $("$(programs "$version")/kubeadm" config images list --kubernetes-version "$version" 2>/dev/null) $(later_etcd_images "$version") "$APP_IMAGE"; do
    name=${ref##*/}
    name=${name%:*}
    case $name in
      pause) image "$ref" pause_files /usr/local/bin/pause ;;
      coredns) image "$ref" coredns_files /usr/local/bin/coredns ;;
      app) image "$ref" app_files /usr/local/bin/app ;;
      etcd) image "$ref" etcd_files ;;
      kube-proxy) image "$ref" kube_proxy_files ;;
      kube-*) image "$ref" program_files ;;
      *) die "cannot make the image $ref: it is unknown" ;;
    esac
  done
  printf '[%s]\n' "$(paste -sd, "$work/manifest")" > "$work/archive/manifest.json"
  tar -cf "$into" -C "$work/archive" .
  rm -rf "$work"
}

# image REF FILES [ENTRYPOINT]: adds an image to $work/archive. FILES is the name of a function that
# creates the image's files.
image() {
  local ref=$1 files=$2 entry=${3:-} tree=$work/tree config base=$work/base.tar own
  own=$work/own.tar
  layer "$tree" "$files"
  mv "$tree.tar" "$own"
  add_layer "$base"
  base=$added
  add_layer "$own"
  own=$added
  config=$(printf '{"architecture":"amd64","os":"linux","created":"%s","config":{"Env":[%s"PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"]%s},"rootfs":{"type":"layers","diff_ids":["sha256:%s","sha256:%s"]},"history":[{"created":"%s"},{"created":"%s"}]}' \
    "$SOMETIME" "$(printf '"%s",' "${GO_SETTINGS[@]}")" "${entry:+,\"Entrypoint\":[\"$entry\"]}" "$base" "$own" "$SOMETIME" "$SOMETIME")
  added=$(printf %s "$config" | sha256sum | cut -d' ' -f1)
  printf %s "$config" > "$work/archive/$added.json"
  printf '{"Config":"%s.json","RepoTags":["%s"],"Layers":["%s.tar","%s.tar"]}\n' "$added" "$ref" "$base" "$own" >> "$work/manifest"
}

# layer TREE FILES: makes TREE.tar; the same content always produces an identical archive
layer() {
  rm -rf "$1"
  mkdir -p "$1/usr/local/bin"
  "$2" "$1"
  tar -cf "$1.tar" --sort=name --mtime="$SOMETIME" --owner=0 --group=0 --numeric-owner -C "$1" .
}

add_layer() { # TAR: adds it to the archive under its digest, and stores the digest in $added
  added=$(sha256sum "$1" | cut -d' ' -f1)
  cp "$1" "$work/archive/$added.tar"
}

base_files() {
  local applet
  mkdir -p "$1"/{bin,etc,run,tmp,var,www}
  cp /bin/busybox "$1/bin/"
  for applet in sh ls cat sleep httpd mkdir touch hostname wget; do ln -s busybox "$1/bin/$applet"; done
  echo root:x:0:0:root:/:/bin/sh > "$1/etc/passwd"
}

program_files() {
  cp "$(programs "$version")/$name" "$1/usr/local/bin/"
  with_libraries "$1" "$1/usr/local/bin/$name"
}

# etcds VERSION: prints the folder of the etcd release that kubeadm VERSION uses. Also prints the
# folders of that etcd's newer patch releases, because a cluster may need one of them before it is
# upgraded to the next minor version of Kubernetes.
etcds() {
  local own
  [ -n "$RELEASES" ] || return 0
  own=$(basename "$(etcd_programs "$(etcd_of "$1")")")
  (cd "$RELEASES" && ls -d "${own%.*}."*) | sort --version-sort | sed -n "/^$own\$/,\$p"
}
later_etcd_images() { etcds "$1" | tail -n +2 | sed -E 's|etcd-v([0-9.]+)-.*|registry.k8s.io/etcd:\1-0|'; } # VERSION

etcd_files() {
  local release=${ref##*:}
  if [ -n "$RELEASES" ]; then
    install -Dt "$1/usr/local/bin" "$(etcd_programs "v${release%-*}")"/etcd*
    with_libraries "$1" "$1"/usr/local/bin/etcd*
  else
    debians_etcd_files "$1"
  fi
}

# Unpacks the packages instead of installing them, because an installation would start etcd on this
# machine.
debians_etcd_files() {
  local package
  mkdir "$work/etcd"
  (cd "$work/etcd" && { apt-get -qq download etcd-server etcd-client || { apt-get -qq update && apt-get -qq download etcd-server etcd-client; }; })
  for package in "$work"/etcd/*.deb; do dpkg-deb --extract "$package" "$work/etcd"; done
  install -Dt "$1/usr/local/bin" "$work/etcd/usr/bin/etcd" "$work/etcd/usr/bin/etcdctl"
  with_libraries "$1" "$work/etcd/usr/bin/etcd" "$work/etcd/usr/bin/etcdctl"
}

pause_files() { gcc -Os -static -o "$1/usr/local/bin/pause" "$HERE/images/pause.c"; }
coredns_files() {
  install -m 755 "$HERE/images/coredns" "$1/usr/local/bin/"
  mkdir "$1/www"
  echo OK | tee "$1/www/health" > "$1/www/ready"
  has_coredns || return 0
  cp "$RELEASES/coredns" "$1/"
  with_libraries "$1" "$1/coredns"
}
app_files() { install -m 755 "$HERE/images/app" "$1/usr/local/bin/"; }

kube_proxy_files() {
  local applet file plugins=/usr/lib/x86_64-linux-gnu/xtables
  program_files "$1"
  # The iptables plugins need further libraries. For example, the plugin `statistic`, which
  # distributes a Service's requests, needs libm.
  for file in /usr/sbin/{xtables-legacy-multi,nft,conntrack,ipset} /etc/protocols "$plugins"/*; do install -D "$file" "$1$file"; done
  with_libraries "$1" /usr/sbin/{xtables-legacy-multi,nft,conntrack,ipset} "$plugins"/*
  for applet in iptables ip6tables; do
    ln -s xtables-legacy-multi "$1/usr/sbin/$applet"
    ln -s xtables-legacy-multi "$1/usr/sbin/$applet-save"
    ln -s xtables-legacy-multi "$1/usr/sbin/$applet-restore"
  done
}

with_libraries() { # TREE PROGRAM...: copies this machine's shared libraries that the programs need
  local tree=$1 library
  shift
  # Some programs need no library but still need the dynamic loader. For these programs, ldd does
  # not list the loader.
  for library in $(readelf --program-headers "$@" 2>/dev/null | sed -n 's/.*interpreter: \(.*\)\]/\1/p' | sort -u); do install -D "$library" "$tree$library"; done
  for library in $(ldd "$@" | grep -o '/[^ ]*\.so[^ ]*' | grep -v ':$' | sort -u); do install -D "$library" "$tree$library"; done
}
