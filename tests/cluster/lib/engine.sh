# shellcheck shell=bash
# Starts and stops the Docker engine. If an engine is already running, the tests use it unchanged.
# Otherwise they install Docker with apt, start it and store its pid. `down --engine` and the end of
# a run stop only the engine with this pid.

ENGINE_PID=$CACHE/engine.pid

engine_answers() { docker version --format '{{.Server.Version}}' >/dev/null 2>&1; }

engine_start() {
  local lock
  exec {lock}> "$CACHE/locks/engine"
  flock "$lock"
  if ! engine_answers; then
    need docker.io iptables
    # On a machine with systemd the package starts the engine, or has started it already.
    [ ! -d /run/systemd/system ] || systemctl start docker.service || true
    if ! engine_answers; then
      say "starting a Docker engine"
      rm -f "$ENGINE_PID"
      engine_launch
      within 60 "the Docker engine (see $CACHE/engine.log)" engine_answers
      cp /var/run/docker.pid "$ENGINE_PID"
    fi
  fi
  exec {lock}>&-
}

# The engine keeps running after this script ends. It gets its own session and inherits none of the
# script's file descriptors. Otherwise a program that reads the script's output would wait until the
# engine exits.
engine_launch() {
  (
    close_descriptors
    exec setsid --fork dockerd
  ) < /dev/null > "$CACHE/engine.log" 2>&1
}

# engine_is_ours: whether the stored pid is still that of a dockerd
engine_is_ours() {
  local pid
  pid=$(cat "$ENGINE_PID" 2>/dev/null) && [ "$(cat "/proc/$pid/comm" 2>/dev/null)" = dockerd ]
}

engine_stop() {
  local pid
  if ! engine_is_ours; then
    rm -f "$ENGINE_PID"
    return 0
  fi
  # Other containers may use the engine by now, such as those of a second cluster.
  if [ -n "$(docker ps --quiet)" ]; then
    say "the Docker engine is not stopped: other containers run in it"
    return 0
  fi
  pid=$(cat "$ENGINE_PID")
  say "stopping the Docker engine that was started here"
  kill -TERM "$pid"
  within 60 "the end of the Docker engine (pid $pid)" test ! -d "/proc/$pid"
  rm -f "$ENGINE_PID"
}
