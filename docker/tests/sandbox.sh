#!/usr/bin/env bash
# Runs a command in private namespaces and child cgroups, so that a kubelet or systemd leaves the host unchanged.
#
#   sandbox.sh COMMAND...    all processes end with the command; /run, /var/lib and /var/log are temporary
#   sandbox.sh --check       exit with 77 if this machine cannot provide the sandbox
#
# This prevents side effects of trusted programs. It is not a security boundary.
set -euo pipefail

# The kubelet sets these host-wide values when it starts.
sysctls=(/proc/sys/{vm/{overcommit_memory,panic_on_oom},kernel/{panic,panic_on_oops,keys/root_max{keys,bytes}}})
namespaces=(unshare --net --mount --pid --uts --ipc --cgroup --fork --kill-child --mount-proc)

skip() {
  echo "skipped: $1" >&2
  exit 77
}

# Prints the controllers of each cgroup v1 hierarchy, and this process's cgroup in it.
hierarchies() { awk -F: '$2 != "" { print $2, $3 }' /proc/self/cgroup; }

mount_private_files() {
  mount -t sysfs -o ro sysfs /sys
  mount -t tmpfs tmpfs /sys/fs/cgroup
  while read -r controllers _; do
    mkdir "/sys/fs/cgroup/${controllers#name=}"
    mount -t cgroup -o "${controllers/#name=/none,name=}" cgroup "/sys/fs/cgroup/${controllers#name=}"
  done < <(hierarchies)
  mount -t tmpfs -o mode=0755 tmpfs /run
  for name in lib log; do
    mkdir "$work/$name"
    mount --bind "$work/$name" "/var/$name"
  done
  # Only the settings of the private network namespace stay writable.
  mount --bind /proc/sys /proc/sys
  mount --bind /proc/sys/net /proc/sys/net
  mount -o remount,bind,ro /proc/sys
  for file in "${sysctls[@]}"; do
    cat "$file" >"$work/${file##*/}"
    mount --bind "$work/${file##*/}" "$file"
  done
  mount --make-rshared /
}

create_cgroups() {
  while read -r controllers path; do
    local parent=/sys/fs/cgroup/${controllers#name=}$path
    mkdir "$parent/oteld-test-$$"
    cgroups+=("$parent/oteld-test-$$")
    if [ "$controllers" = cpuset ]; then
      for file in cpuset.cpus cpuset.mems; do cat "$parent/$file" >"${cgroups[-1]}/$file"; done
    fi
  done < <(hierarchies; [ ! -d /sys/fs/cgroup/unified ] || sed -n 's/^0::/unified /p' /proc/self/cgroup)
}

clean_up() {
  local code=$? deadline=$((SECONDS + 60))
  [ -z "$child" ] || kill -KILL "$child" 2>/dev/null || true
  for cgroup in "${cgroups[@]}"; do
    until find "$cgroup" -depth -type d -delete 2>/dev/null; do
      ((SECONDS < deadline)) || { echo "FAIL: cannot remove $cgroup" >&2; code=1; break; }
      sleep 0.2
    done
  done
  [ "$(cat "${sysctls[@]}")" = "$before" ] || { echo "FAIL: the host's sysctls have changed" >&2; code=1; }
  rm -rf "${work:?}/lib"
  if [ "$code" = 0 ]; then rm -rf "$work"; else echo "logs: $work/log" >&2; fi
  exit "$code"
}

if [ "$1" = --inside ] && [ $$ = 1 ]; then
  work=$2
  mount_private_files
  ip link set lo up
  # This shell remains process 1, which reaps orphans.
  TEST_SANDBOX=1 "${@:3}"
  exit
fi

[ "$(id -u)" = 0 ] || skip "the sandbox needs root"
[ -w /sys/fs/cgroup/memory/tasks ] || skip "the sandbox needs writable cgroup v1 hierarchies"
"${namespaces[@]}" true || skip "cannot create namespaces"
[ "$1" != --check ] || exit 0

before=$(cat "${sysctls[@]}") work=$(mktemp -d) cgroups=() child="" code=0
trap clean_up EXIT
trap 'exit 130' INT TERM
create_cgroups
(
  for cgroup in "${cgroups[@]}"; do echo $BASHPID >"$cgroup/cgroup.procs"; done
  exec "${namespaces[@]}" "$0" --inside "$work" "$@"
) &
child=$!
wait "$child" || code=$?
child=""
exit $code
