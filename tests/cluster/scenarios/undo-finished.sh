# shellcheck shell=bash disable=SC2034
ABOUT="a finished upgrade is undone and done again: everything that was written meanwhile stays, and no request fails. From 1.32, a ServiceCIDR first makes the undo refuse"
CONTROL_PLANES=3 WORKERS=2 SIGNED=yes MUST_ANSWER=(api api_open api_service dns)

after() {
  day_after
  if [ "$(minor "$FROM")" = 32 ]; then
    newer_objects
    refuses_by_name with_consent undo
    newer_objects_remove
  fi
  local began=$SECONDS
  with_consent undo || die "the undo has failed"
  echo $((SECONDS - began)) > "$LOGS/undo-seconds"
  is_undone
  with_consent apply "$TO"
}

figures() { jq '{undo_s: .}' "$LOGS/undo-seconds"; }
