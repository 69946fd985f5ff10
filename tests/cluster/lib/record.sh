# shellcheck shell=bash
# Records what real commands print, in one folder for each command under $RECORD_TO (such as
# tests/fixtures/real).
#
#   argv     the command, one argument a line
#   stdout   its standard output, with secrets blanked
#   stderr   its standard error, with secrets blanked
#   status   its exit status
#   about    the node, and the state in which the command ran

# blank: replaces secrets with placeholders, and removes the suffix from this machine's kernel
# release (`uname -r`). Copies all other bytes unchanged.
blank() {
  sed -E \
    -e "s/$(uname -r)/$(uname -r | cut -d- -f1)/g" \
    -e 's/((client-key|client-certificate|certificate-authority)-data: ).*/\1QkxBTktFRA==/' \
    -e 's/("(client-key|client-certificate|certificate-authority)-data": *")[^"]*/\1QkxBTktFRA==/' \
    -e 's/\b[a-z0-9]{6}\.[a-z0-9]{16}\b/abcdef.0123456789abcdef/g' \
    -e '/-----BEGIN [A-Z ]*-----/,/-----END [A-Z ]*-----/{/-----(BEGIN|END)/!s/[A-Za-z0-9+\/=]+/QkxBTktFRA==/}'
}

# record NAME ABOUT NODE COMMAND...: runs the command on the node and records it; never fails.
record() {
  local to=$RECORD_TO/$1 about=$2 node=$3 status=0
  shift 3
  mkdir -p "$to"
  printf '%s\n' "$@" > "$to/argv"
  docker exec -i "$PREFIX$node" "$@" > "$to/stdout.raw" 2> "$to/stderr.raw" < /dev/null || status=$?
  blank < "$to/stdout.raw" > "$to/stdout"
  blank < "$to/stderr.raw" > "$to/stderr"
  rm "$to/stdout.raw" "$to/stderr.raw"
  echo "$status" > "$to/status"
  echo "on $node: $about" > "$to/about"
  echo "recorded ${to#"$RECORD_TO/"} (exit $status)"
}
