# shellcheck shell=bash
# containerd's folder with the images of all versions. An import of these images keeps a processor
# busy for about 20 s. So they are imported only once, and each node gets hard links to the result.

CONTAINERD_ROOT=/var/lib/containerd

# image_store_name: the name of the folder in the cache
image_store_name() {
  local version
  echo "image-stores/$NODE_KEY-$(for version in $(versions); do image_archive_name "$version"; done | digest - "${BASH_SOURCE[0]}")"
}

# image_store: makes the folder if the cache lacks it; needs the cluster's network
image_store() {
  local volume=liftlock-cluster-images
  need jq
  # Hard links cannot cross a mount, so this part of the cache is beside the volumes of the nodes.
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

# image_store_install NODE: replaces the folder of the node's containerd, which has no pods yet
image_store_install() {
  local from into databases
  from=$CACHE/$(image_store_name) into=$(outside "$1" "$CONTAINERD_ROOT")
  on "$1" systemctl stop containerd
  on "$1" find "$CONTAINERD_ROOT" -xdev -mindepth 1 -delete
  cp --archive --link "$from/." "$into"
  # containerd changes only its databases in place, so each node needs its own copy of these.
  databases=("$from"/*/*.db)
  (cd "$from" && cp --parents --remove-destination "${databases[@]#"$from"/}" "$into")
  on "$1" systemctl start containerd
}

# outside NODE FOLDER: the path on this machine of a folder in one of the node's volumes
outside() {
  docker inspect "$PREFIX$1" | jq --raw-output --arg folder "$2" '
    [.[0].Mounts[] | .Destination as $top | select($folder + "/" | startswith($top + "/"))]
    | max_by(.Destination | length) | .Source + $folder[.Destination | length:]'
}
