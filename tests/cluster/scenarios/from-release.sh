# shellcheck shell=bash disable=SC2034
. "$HERE/lib/over-ssh.sh"
. "$HERE/lib/published.sh"
ABOUT="an operator without Rust or this repository follows the tutorial, from the release's address to a signed upgrade and its undo. A changed package is refused before any node changes. Before that, an installation of the last release upgrades itself from the same repository"
WORKERS=2 SIGNED=yes UNDONE=yes
ADDRESS=http://$(node_host repository)

LAST_RELEASE=$(sed -nE 's/^readonly .* LAST=(\w+)$/\1/p' "$ROOT/tests/released/run")

made() { cached "liftlock-$LAST_RELEASE" packages_of_last_release; }

packages_of_last_release() { # FOLDER
  mkdir -p "$1/source"
  git -C "$ROOT" archive "$LAST_RELEASE" | tar --extract --directory "$1/source"
  "$1/source/deploy/package" --unoptimised liftlock liftlock-agent
  mv "$1"/source/target/debian/*.deb "$1"
  rm -r "$1/source"
}

alice() { as_alice env --chdir /home/alice PATH=/home/alice/.local/bin:/usr/bin:/bin "$@"; }

# The other files of deploy/package are beside the Debian package, or beside its folder.
operator_equip() {
  local folder
  folder=$(dirname "$(artifact COORDINATOR_DEB 'target/debian/liftlock_*_amd64.deb')")
  rm -rf "$STATE/release"
  if [ "${folder##*/}" = debian ]; then
    publish "$ADDRESS" "$STATE/release" "$folder"/../{debian,rpm,archives,sbom}/liftlock*
  else
    publish "$ADDRESS" "$STATE/release" "$folder"/liftlock*
  fi
  container repository --volume "$STATE/release:/srv/release:ro" --entrypoint python3 "$NODE_IMAGE" -m http.server --directory /srv/release 80
  within 60 "the release's server" on operator curl --fail "$ADDRESS/SHA256SUMS"
}

changed_package_is_refused() {
  local node package=("$STATE"/release/liftlock-agent_*_amd64.deb)
  echo >> "${package[0]}"
  ends_with 1 "is damaged or was changed" install_ --sign "$KEY" --yes
  truncate --size -1 "${package[0]}"
  for node in $(nodes); do lacks liftlock on "$node" dpkg-query --show || die "$node has got a package"; done
}

# Follows docs/guides/upkeep.md, and leaves the machines as they were.
last_release_upgrades_itself() (
  local node new
  liftlock() { on cp1 liftlock "$@"; }
  export SIGNED='' COORDINATOR_DEB AGENT_DEB
  COORDINATOR_DEB=$(echo "$CACHE/liftlock-$LAST_RELEASE"/liftlock_*.deb) AGENT_DEB=$(echo "$CACHE/liftlock-$LAST_RELEASE"/liftlock-agent_*.deb)
  new=$(dpkg-deb --field "$STATE"/release/liftlock-agent_*_amd64.deb Version)
  coordinator_start
  for node in $(nodes); do
    agent_start "$node"
    on "$node" curl --fail --silent --output /etc/apt/sources.list.d/liftlock.sources "$ADDRESS/liftlock.sources"
  done
  within 60 "the agents of the last release" agents_connected
  liftlock nodes -o json | holds 'all(.[]; .agent_version != $new)' --arg new "${new%-*}" || die "the last release has the version $new too"

  liftlock backup --output /root/liftlock-backup
  on cp1 cp /etc/liftlock/coordinator.toml /root/edited.toml
  on cp1 sh -c 'apt-get update && apt-get install --yes liftlock'
  on cp1 cmp /etc/liftlock/coordinator.toml /root/edited.toml
  within 90 "the agents to reconnect" agents_connected
  liftlock upgrade-agents --yes
  [ "$(liftlock --version)" = "liftlock ${new%-*}" ] || die "the coordinator does not have the version $new"
  liftlock nodes -o json | holds 'length == 3 and all(.[]; .connected and .agent_version == $new)' --arg new "${new%-*}" ||
    die "not every agent runs the version $new"
  planned --rehearse

  for node in $(nodes); do
    on "$node" dpkg --purge liftlock liftlock-agent
    on "$node" rm -rf /etc/liftlock /var/lib/liftlock{,-coordinator} /etc/apt/sources.list.d/liftlock.sources
  done
)

before() {
  last_release_upgrades_itself
  local began=$SECONDS
  alice sh -c "curl -fsSL $ADDRESS/install.sh | sh"
  ends_with 3 "--accept api-outage" liftlock check "${TO%.*}"
  echo $((SECONDS - began)) > "$LOGS/answer-seconds"
  ends_with 0 "nothing that prevents" liftlock check "${TO%.*}" --accept api-outage
  changed_package_is_refused
  ends_with 0 "connected to 3 agents" answered "liftlock install --ssh ubuntu --sign $KEY"
}

shown() { liftlock plan "${TO%.*}" --accept api-outage; }
begun() { answered "liftlock apply ${TO%.*} --accept api-outage --plain"; }

after() {
  check_raised "$TO" || die "the cluster does not run $TO"
  answered "liftlock undo --accept api-outage --plain"
}

proof() {
  (($(< "$LOGS/answer-seconds") <= 60)) || echo "the first answer of check took $(< "$LOGS/answer-seconds") s"
  holds 'any(.[]; .kind == "plan-signed" and .operator == "alice")' < "$LOGS/history.json" || echo "alice has not signed the plan"
}

figures() { jq '{first_answer_s: .}' "$LOGS/answer-seconds"; }
