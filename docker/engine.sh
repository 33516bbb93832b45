# Installs and starts Docker and Compose if necessary. The sourcing script must define `say`, a log directory $work,
# and `no_engine`, which is called to exit if Docker is unavailable.
#
# Environment: DOCKER_INSTALL=0  use a running engine only; never install or start one
# shellcheck shell=bash

engine_pid=""

start_engine() { # extra dockerd arguments
  setsid dockerd "$@" >"$work/dockerd.log" 2>&1 </dev/null &
  engine_pid=$!
  for _ in $(seq 300); do
    docker info >/dev/null 2>&1 && return 0
    kill -0 "$engine_pid" 2>/dev/null || break
    sleep 0.1
  done
  kill "$engine_pid" 2>/dev/null || true
  wait "$engine_pid" 2>/dev/null || true
  engine_pid=""
  return 1
}

ensure_engine() {
  docker info >/dev/null 2>&1 && return
  [ "${DOCKER_INSTALL:-1}" = 1 ] || no_engine "no Docker engine is reachable, and DOCKER_INSTALL=0"
  [ "$(id -u)" = 0 ] || no_engine "no Docker engine is reachable, and only root can start one"
  [ ! -S /var/run/docker.sock ] || ! pgrep -x dockerd >/dev/null || no_engine "dockerd is running but does not respond"
  if ! command -v dockerd >/dev/null || ! command -v docker >/dev/null; then
    command -v apt-get >/dev/null || no_engine "no Docker engine is installed, and there is no apt-get to install one"
    say "installing docker.io"
    export DEBIAN_FRONTEND=noninteractive
    { apt-get update && apt-get install -y --no-install-recommends docker.io iptables; } >"$work/apt.log" 2>&1 </dev/null ||
      no_engine "cannot install docker.io: $(tail -1 "$work/apt.log")"
  fi
  say "starting dockerd"
  # Fall back to vfs, which works if the root file system is itself an overlay.
  start_engine || start_engine --storage-driver=vfs || no_engine "cannot start dockerd: $(grep -v level=info "$work/dockerd.log" | tail -1)"
}

ensure_compose() {
  docker compose version >/dev/null 2>&1 && return
  [ "${DOCKER_INSTALL:-1}" = 1 ] || no_engine "docker compose is missing, and DOCKER_INSTALL=0"
  command -v apt-get >/dev/null || no_engine "docker compose is missing, and there is no apt-get to install it"
  say "fetching the Compose plugin from Debian trixie"
  # Debian before trixie has Compose 1 only. One package is fetched through apt (so its signature is checked) with
  # separate package lists, and unpacked without changing the installed packages.
  local keyring=/usr/share/keyrings/debian-archive-keyring.gpg
  [ -f $keyring ] || no_engine "docker compose is missing, and this is not Debian"
  mkdir -p "$work/apt/lists/partial" "$work/apt/cache/archives/partial"
  chmod -R a+rX "$work"
  echo "deb [signed-by=$keyring] ${DEBIAN_MIRROR:-http://deb.debian.org/debian} trixie main" >"$work/apt/trixie.list"
  local options=(-o Dir::Etc::sourcelist="$work/apt/trixie.list" -o Dir::Etc::sourceparts=- -o Dir::State::lists="$work/apt/lists"
    -o Dir::Cache="$work/apt/cache" -o APT::Sandbox::User=root -o APT::Update::Post-Invoke=)
  (cd "$work/apt" && apt-get "${options[@]}" update && apt-get "${options[@]}" download docker-compose) >"$work/apt.log" 2>&1 </dev/null ||
    no_engine "cannot download the Compose plugin: $(tail -1 "$work/apt.log")"
  dpkg -x "$work"/apt/docker-compose_*.deb "$work/compose"
  local plugins=$HOME/.docker/cli-plugins
  mkdir -p "$plugins"
  install -m 0755 "$work/compose/usr/libexec/docker/cli-plugins/docker-compose" "$plugins/docker-compose"
  docker compose version >/dev/null 2>&1 || no_engine "cannot run the Compose plugin"
}

# Stops the engine if this script started it.
stop_engine() {
  [ -n "$engine_pid" ] || return 0
  kill "$engine_pid" 2>/dev/null || true
  for _ in $(seq 100); do kill -0 "$engine_pid" 2>/dev/null || break; sleep 0.1; done
}
