# shellcheck shell=bash
# Makes the image store: a containerd data folder that holds the images of all versions. An import
# of these images takes about 20 s of CPU time. So they are imported only once, and each node gets
# hard links to the imported files.

CONTAINERD_ROOT=/var/lib/containerd

# image_store_name: prints the name of the image store's folder in the cache
image_store_name() {
  local version
  echo "image-stores/$NODE_KEY-$(for version in $(versions); do image_archive_name "$version"; done | digest - "${BASH_SOURCE[0]}")"
}

# image_store: creates the image store if the cache does not have it yet. The cluster's Docker
# network must exist.
image_store() {
  local volume=liftlock-cluster-images
  need jq
  # Hard links cannot cross a mount point. So this part of the cache is a Docker volume, on the same
  # file system as the nodes' volumes.
  docker volume create "$volume" > /dev/null
  ln -sfn "$(docker volume inspect --format '{{.Mountpoint}}' "$volume")" "$CACHE/image-stores"
  cached "$(image_store_name)" image_store_make
}

image_store_make() { # INTO
  local version
  node_start importer
  for version in $(versions); do on importer ctr --namespace k8s.io images import "/srv/images/$version.tar"; done
  on importer systemctl stop containerd
  cp --archive "$(outside importer "$CONTAINERD_ROOT")" "$1"
  docker rm --force --volumes "${PREFIX}importer"
}

# image_store_install NODE: replaces the content of containerd's folder on the node with the image
# store. The node must have no pods yet.
image_store_install() {
  local from into databases
  from=$CACHE/$(image_store_name) into=$(outside "$1" "$CONTAINERD_ROOT")
  on "$1" systemctl stop containerd
  on "$1" find "$CONTAINERD_ROOT" -xdev -mindepth 1 -delete
  if [ -n "$(disk_of "$1")" ]; then cp --archive "$from/." "$into"; else cp --archive --link "$from/." "$into"; fi
  # The databases are the only files that containerd changes in place. So each node needs copies of
  # them instead of hard links.
  databases=("$from"/*/*.db)
  (cd "$from" && cp --parents --remove-destination "${databases[@]#"$from"/}" "$into")
  on "$1" systemctl start containerd
}

# outside NODE FOLDER: prints the host's path to this folder of the node. The folder must be in one
# of the node's volumes.
outside() {
  docker inspect "$PREFIX$1" | jq --raw-output --arg folder "$2" '
    [.[0].Mounts[] | .Destination as $top | select($folder + "/" | startswith($top + "/"))]
    | max_by(.Destination | length) | .Source + $folder[.Destination | length:]'
}
