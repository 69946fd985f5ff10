# shellcheck shell=bash
# Makes the folder of a release, as a maintainer would.

# publish ADDRESS FOLDER FILE...: the files are those of deploy/package. The keys are new, and are not kept.
publish() {
  local own status=0
  need apt-utils createrepo-c gpg gpg-agent openssh-client rpm
  own=$(mktemp --directory)
  mkdir --mode 700 "$own/gpg" "$own/files"
  cp "${@:3}" "$own/files"
  ssh-keygen -q -t ed25519 -N '' -f "$own/key"
  GNUPGHOME=$own/gpg gpg --quiet --batch --passphrase '' --quick-generate-key release@liftlock.test rsa3072 sign never
  GNUPGHOME=$own/gpg "$ROOT/deploy/release" --address "$1" --ssh-key "$own/key" --gpg-key release@liftlock.test --from "$own/files" "$2" || status=$?
  GNUPGHOME=$own/gpg gpgconf --kill all
  rm -r "$own"
  return "$status"
}
