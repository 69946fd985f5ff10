# shellcheck shell=bash
# Replaces a node's whole system: removes the node's container and everything that the container
# wrote, then starts a new container from another image. The new container has the same name,
# address and persistent volumes.

NEXT_IMAGE=liftlock-cluster/next:${PREFIX}$(digest "${BASH_SOURCE[0]}")
PERSISTENT=/mnt/persistent
ASKED=$PERSISTENT/replace-me

# next_image: builds the image of the new system in a container without systemd. The image has the
# packages of version $TO, the agent and the agent's [redeploy] settings. It has no files of a
# cluster.
next_image() {
  # shellcheck disable=SC2046 # one word a version
  container next --volume "$(repository $(versions)):/srv/packages:ro" "$NODE_IMAGE" sleep infinity
  docker cp "$(artifact AGENT_DEB 'target/debian/liftlock-agent_*_amd64.deb')" "${PREFIX}next:/srv/agent.deb"
  node_install next "$TO"
  on next apt-get install --yes /srv/agent.deb
  replacement_told next
  on next sh -c 'echo "of the image" > /etc/next-system'
  docker commit --change 'CMD ["/usr/local/sbin/node-boot"]' --change "LABEL $LABEL" "${PREFIX}next" "$NEXT_IMAGE"
  docker rm --force --volumes "${PREFIX}next"
}

# replacement_told NODE [FOLDER...]: adds the section [redeploy] to the agent's configuration. The
# section sets `store`, `keeps` (the FOLDERs that survive the replacement) and `command`. That
# command asks the test for a new system, and then waits until the test removes the old system.
replacement_told() {
  local node=$1 folder keeps=""
  for folder in "${@:2}"; do keeps+="\"$folder\", "; done
  on "$node" install -m 0755 /dev/stdin /usr/local/sbin/replace-system << COMMAND
#!/bin/sh
touch $ASKED
exec sleep infinity
COMMAND
  on "$node" tee --append /etc/liftlock/agent.toml << TOML

[redeploy]
command = ["/usr/local/sbin/replace-system"]
store = "$PERSISTENT/liftlock"
keeps = [$keeps]
TOML
}

# replaced NODE: waits until the node asks for a new system, then removes the old system and boots
# the new one.
replaced() {
  within 900 "$1's command that replaces its system" on "$1" test -e "$ASKED"
  on "$1" rm "$ASKED"
  docker rm --force --volumes "$PREFIX$1"
  NODE_IMAGE=$NEXT_IMAGE node_start "$1"
}

# first_word NODE UNIT: the time of the unit's first line in the systemd journal, in microseconds
# since boot. `--merge` is needed because liftlock-import.service changes the machine-id.
first_word() { on "$1" sh -c 'journalctl --merge --output json --unit "$0" | head -n 1' "$2" | jq --raw-output .__MONOTONIC_TIMESTAMP; }

# imported_first NODE: whether the import ended before containerd, the kubelet and the agent started
imported_first() {
  local ended unit
  ended=$(on "$1" systemctl show --property ExecMainExitTimestampMonotonic --value liftlock-import)
  for unit in containerd kubelet liftlock-agent; do
    (($(first_word "$1" "$unit") > ended && ended > 0)) || { echo "$unit on $1 started before the import had ended"; return 1; }
  done
}
