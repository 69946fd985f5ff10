# shellcheck shell=bash
# Builds the Kubernetes programs from Debian's source package, if there are no official releases.
#
# Debian 12 has the source of only one Kubernetes version. But the linker sets the version that a
# program reports, so this source can be linked as several versions. kubeadm treats them as
# different versions: it applies its version policy, and it changes manifests, ConfigMap names and
# certificates. But the code is the same in all of them. Each test result therefore names the code
# that really ran.

GO=/usr/lib/go-1.19/bin/go
SOURCE=kubernetes-source-$(digest "${BASH_SOURCE[0]}")

kubernetes() { # VERSION...
  local version
  [ -z "$RELEASES" ] || { releases_check "$@"; return; }
  for version in "$@"; do
    [ -e "$(programs "$version")" ] && continue
    need golang-1.19-go golang-github-modern-go-reflect2-dev ca-certificates
    cached "$SOURCE" kubernetes_source
    cached "programs-${SOURCE##*-}/$version" kubernetes_link "$version"
  done
}

in_gopath() { # TREE COMMAND...: runs Go without modules
  local tree=$1
  shift
  (cd "$tree/src/k8s.io/kubernetes" &&
    env GOPATH="$tree" GO111MODULE=off GOFLAGS=-trimpath GOCACHE="$CACHE/go-build" CGO_ENABLED=0 GOTOOLCHAIN=local "$@")
}

kubernetes_source() { # INTO
  local into=$1 apt tree watcher list=$1/packages
  mkdir -p "$into/lists/partial" "$into/unpack" "$into/src/k8s.io"
  # apt gets its own sources file and package lists, so the machine's apt configuration stays
  # unchanged. The file names only Debian's repository of source packages.
  cat > "$into/source.sources" <<SOURCES
Types: deb-src
URIs: $(debian_mirror)
Suites: bookworm
Components: main
Signed-By: /usr/share/keyrings/debian-archive-keyring.gpg
SOURCES
  apt=(apt-get -qq -o "Dir::Etc::SourceList=$into/source.sources" -o Dir::Etc::SourceParts=/dev/null
    -o "Dir::State::Lists=$into/lists" -o APT::Sandbox::User=root)
  "${apt[@]}" update
  (cd "$into" && "${apt[@]}" source --download-only kubernetes)
  tar -xzf "$into"/kubernetes_*.orig.tar.gz -C "$into/unpack"
  tree=$into/src/k8s.io/kubernetes
  mv "$into"/unpack/kubernetes-* "$tree"
  rm -rf "$into"/{unpack,lists,source.sources} "$into"/kubernetes_*

  # With Go 1.18 and later, the vendored reflect2 crashes in kubeadm's YAML code. Debian's newer
  # reflect2 does not crash, so use that version.
  rm -r "$tree/vendor/github.com/modern-go/reflect2"
  cp -rL /usr/share/gocode/src/github.com/modern-go/reflect2 "$tree/vendor/github.com/modern-go/"
  rm -f "$tree"/vendor/github.com/modern-go/reflect2/*_test.go

  # When etcd briefly has no leader, as at every join, the API server ends its watches of Services.
  # This version of Kubernetes does not close the client's side of the watch, so the client misses
  # new Services for up to ten minutes. This patch closes the client's side, as later versions do.
  watcher=$tree/staging/src/k8s.io/apiserver/pkg/registry/generic/registry/decorated_watcher.go
  sed -i '/if !ok {/,/return/s/^\(\t*\)d\.cancel()$/&\n\1close(d.resultCh)/' "$watcher"
  [ "$(grep -c 'close(d.resultCh)' "$watcher")" = 2 ] || die "the patch of decorated_watcher.go does not fit this source"

  # The source package lacks the API server's generated OpenAPI definitions. They are generated here
  # from every Go package with a `+k8s:openapi-gen` comment.
  in_gopath "$into" "$GO" build -o "$into/openapi-gen" ./vendor/k8s.io/kube-openapi/cmd/openapi-gen
  (cd "$tree" && grep -rl --include='*.go' '^// +k8s:openapi-gen=' pkg cmd staging/src/k8s.io) |
    sed -e 's#/[^/]*$##' -e '/testdata/d' -e 's#^staging/src/#vendor/#' -e 's#^#k8s.io/kubernetes/#' | sort -u > "$list"
  in_gopath "$into" env "PATH=$(dirname "$GO"):$PATH" "$into/openapi-gen" --logtostderr --input-dirs "$(paste -sd, "$list")" \
    --output-package k8s.io/kubernetes/pkg/generated/openapi --output-file-base zz_generated.openapi \
    --go-header-file vendor/k8s.io/code-generator/hack/boilerplate.go.txt --report-filename "$into/violations"
}

kubernetes_link() { # INTO VERSION
  local into=$1 version=$2 flags="-s -w" package variable
  [[ $version =~ ^v1\.([0-9]+)\.[0-9]+$ ]] || die "cannot link the version $version: it must look like v1.20.2"
  for package in k8s.io/kubernetes/vendor/k8s.io/{component-base,client-go/pkg}/version; do
    for variable in gitVersion="$version" gitMajor=1 gitMinor="${BASH_REMATCH[1]}" gitTreeState=clean buildDate=2021-01-13T13:20:00Z; do
      flags+=" -X $package.$variable"
    done
  done
  mkdir "$into"
  in_gopath "$CACHE/$SOURCE" "$GO" build -ldflags "$flags" -o "$into/" "${PROGRAMS[@]/#/./cmd/}"
  [ "$("$into/kubeadm" version -o short)" = "$version" ] || die "the linked kubeadm does not report $version"
}
