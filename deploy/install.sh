#!/bin/sh
# Installs the program `liftlock` for this user, after it has verified the download. Needs curl and
# OpenSSH 8.1. LIFTLOCK_BIN names another folder than ~/.local/bin, and LIFTLOCK_MIRROR the address
# or the folder of a copy of the release.
set -eu

# deploy/release fills these in.
ADDRESS='@ADDRESS@'
KEY='@KEY@'
VERSION='@VERSION@'

CURL_CANNOT_WRITE=23

fail() {
    echo "install.sh: $*" >&2
    exit 1
}

unwritable() { fail "cannot write to $1. Nothing was installed. Hint: Check its owner and its free space"; }

# Some object stores read a plus sign as a space.
fetch() {
    case $address in
        file://*) cp "${address#file://}/$1" . || fail "cannot copy ${address#file://}/$1 to $folder" ;;
        *)
            curl --fail --silent --show-error --location --output "$1" "$address/$(echo "$1" | sed 's/+/%2B/g')" ||
                if [ $? = "$CURL_CANNOT_WRITE" ]; then unwritable "$folder"; else fail "cannot download $address/$1"; fi
            ;;
    esac
}

main() {
    [ $# = 0 ] || fail "this script takes no options. LIFTLOCK_BIN names the program's folder, and LIFTLOCK_MIRROR a copy of the release"
    address=${LIFTLOCK_MIRROR:-$ADDRESS}
    case $address in
        http://* | https://* | file://*) ;;
        *)
            [ -d "$address" ] || fail "LIFTLOCK_MIRROR is neither a folder nor a URL that starts with https:// or http://"
            address=file://$(cd "$address" && pwd)
            ;;
    esac
    for program in curl ssh-keygen tar; do
        command -v "$program" > /dev/null || fail "this machine has no $program. Hint: Install it"
    done
    # ssh-keygen would fail, which must not look like a forged release.
    id -un > /dev/null 2>&1 || fail "ssh-keygen cannot check the release's signature, because the user $(id -u) has no name. Hint: Add the user to /etc/passwd"
    archive=liftlock-$VERSION-$(uname -s | tr '[:upper:]' '[:lower:]')-$(uname -m | sed s/arm64/aarch64/).tar.gz
    folder=${LIFTLOCK_BIN:-$HOME/.local/bin}
    settings=${XDG_CONFIG_HOME:-$HOME/.config}/liftlock
    mkdir -p "$folder" || unwritable "$folder"
    { mkdir -p "$settings" && chmod 700 "$settings"; } || unwritable "$settings"
    folder=$(cd "$folder" && pwd)
    settings=$(cd "$settings" && pwd)
    # A run that was killed has left its folder.
    find "$folder" -maxdepth 1 -type d -name '.liftlock.??????' -exec sh -c 'rm -f "$1"/*; rmdir "$1"' sh {} \;
    # Beside the program, so that a rename replaces it in one step.
    work=$(mktemp -d "$folder/.liftlock.XXXXXX") || unwritable "$folder"
    trap 'rm -rf "$work" "$settings/release.toml.new"' EXIT
    trap 'exit 1' HUP INT TERM
    cd "$work"

    fetch SHA256SUMS
    fetch SHA256SUMS.sig
    echo "release $KEY" > signers || unwritable "$folder"
    ssh-keygen -Y verify -f signers -I release -n liftlock-release -s SHA256SUMS.sig < SHA256SUMS > /dev/null ||
        fail "$address/SHA256SUMS lacks a valid signature of the release's key. Nothing was installed"
    listed=$(awk -v name="$archive" '$2 == name { print $1 }' SHA256SUMS)
    [ -n "$listed" ] || fail "the release has no $archive, so it has no program for this machine"
    fetch "$archive"
    found=$(sha256sum "$archive" 2> /dev/null || shasum -a 256 "$archive")
    [ "${found%% *}" = "$listed" ] || fail "$address/$archive is damaged or was changed. Nothing was installed"

    tar -xzf "$archive" liftlock || unwritable "$folder"
    ./liftlock --version > /dev/null || fail "the program does not run on this machine. Nothing was installed"
    # `liftlock install` takes the packages for the nodes from the same place.
    printf 'address = "%s"\nkey = "%s"\n' "$(printf '%s\n' "$address" | sed 's/["\\]/\\&/g')" "$KEY" > "$settings/release.toml.new" ||
        unwritable "$settings"
    mv "$settings/release.toml.new" "$settings/release.toml"
    mv liftlock "$folder/liftlock"
    echo "Installed $folder/liftlock $VERSION."
    case :$PATH: in
        *":$folder:"*) ;;
        *) echo "Add its folder to your PATH: export PATH=\"$folder:\$PATH\"" ;;
    esac
}

# A shell runs nothing of a script whose download has broken off before this line.
main "$@"
