# shellcheck shell=bash
# Collects the failures of a run. A check that could not be made is a failure too.

failures=()
failed() { failures+=("$1"); say "FAILED: $1"; }

# required FAILURE COMMAND...: records this failure if any part of the command fails
required() {
  attempt "${@:2}"
  ((OUTCOME == 0)) || failed "$1"
}

# checked WHAT COMMAND...: runs a check, which prints one line for each problem. It passes only if it
# prints nothing, and runs to its end without a failure.
checked() {
  local wrongs
  attempt "${@:2}" > "$LOGS/check.txt" < /dev/null
  wrongs=$(< "$LOGS/check.txt")
  ((OUTCOME == 0)) || wrongs+="${wrongs:+; }the check ended with exit status $OUTCOME"
  if [ -z "$wrongs" ]; then say "ok: $1"; else failed "$1: ${wrongs//$'\n'/; }"; fi
}

# missing_commands_watch: from now on, `missing_commands` prints each command that bash has not found.
# Errexit does not see those after `!`, in a condition or in an argument.
missing_commands_watch() {
  : > "$LOGS/missing-commands.txt"
  # shellcheck disable=SC2317 # bash calls it
  command_not_found_handle() {
    echo "there is no command $1" | tee --append "$LOGS/missing-commands.txt" >&2
    return 127
  }
}

missing_commands() { sort --unique "$LOGS/missing-commands.txt"; }

# check_answered KIND: checks that the client has sent requests of this kind, and that none has failed
check_answered() {
  grep --max-count 10 "^[0-9:]* $1: " "$LOGS/client.log" >&2 || true
  jq --null-input --raw-output --arg kind "$1" 'input[$kind]
    | if .requests > 0 then select(.errors != 0) | "\(.errors) of \(.requests) failed" else "none was sent" end' "$LOGS/client.json"
}
