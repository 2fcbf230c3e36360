# Installs stackd's package and Docker on a Debian or Ubuntu server. installation.py runs it as root.
#
# Arguments: ACTION DIGEST SIZE DOCKER [TOOL...]
#   ACTION  `prepare` gets all files ready and restarts nothing; `install` then installs them
#   DIGEST  the SHA-256 of stackd's package, which stdin has for `prepare`, or `none`
#   SIZE    its size in MB
#   DOCKER  `yes` or `no`
#   TOOL    a package that `prepare` installs. stackd runs without it, so a failure is only reported
#
# Programs write to files, never to the connection, so that losing it can't interrupt dpkg. Each step can be repeated.
set -eu
umask 022
export LC_ALL=C.UTF-8 DEBIAN_FRONTEND=noninteractive PATH=/usr/sbin:/usr/bin:/sbin:/bin
export NEEDRESTART_SUSPEND=1 # otherwise Ubuntu restarts other services

action=$1 digest=$2 size=$3 docker=$4
shift 4
work=/var/cache/stackd-install # /tmp may be in memory
package=$work/$digest.deb
log=/var/log/stackd-install.log
output=$work/output
haproxy_is_new=$work/haproxy-is-new
lock_seconds=1800

step() { echo "stackd:step=$1"; }

try() { # COMMAND...
  status=0
  "$@" </dev/null >"$output" 2>&1 9>&- || status=$?
  { echo "$(date -u +%FT%TZ) $*" && cat "$output"; } >>"$log"
  return "$status"
}

fail() {
  tail -n 8 "$output"
  exit 1
}

# apt's own DPkg::Lock::Timeout covers only one of its three locks, and waits silently.
try_unlocked() { # COMMAND...
  waited=0
  until try "$@"; do
    grep -qE 'Could not get lock|locked by another process' "$output" || return 1
    [ "$waited" -lt "$lock_seconds" ] || fail
    [ "$waited" -gt 0 ] || step "wait for another apt or dpkg to finish"
    sleep 3
    waited=$((waited + 3))
  done
}

try_install() { # ARGUMENT...
  if [ -n "$(ls /var/lib/dpkg/updates)" ]; then # apt refuses to work after an interrupted dpkg, and then repairs the rest
    try_unlocked dpkg --configure --pending --force-confdef --force-confold || true
  fi
  try_unlocked apt-get install --yes --quiet --no-remove --fix-broken --no-install-recommends \
    --option DPkg::Options::=--force-confdef --option DPkg::Options::=--force-confold "$@"
}

apt_install() { try_install "$@" || fail; }

wanted_packages() {
  [ "$digest" = none ] || echo "$package"
  [ "$docker" = yes ] || return 0
  echo docker.io
  for separate in docker-cli docker-buildx; do
    if apt-cache policy "$separate" | grep -q 'Candidate: [0-9]'; then
      echo "$separate"
    fi
  done
}

keep_package() {
  rm -f "$work"/*.deb
  mv "$received" "$work/received"
  chmod 644 "$work/received" # apt reads it as another user
  sync "$work/received"
  mv "$work/received" "$package"
}

# This comes before the lock, because a connection that goes silent would keep it for hours.
if [ "$action" = prepare ] && [ "$digest" != none ]; then
  step "send the package ($size MB)"
  received=$(mktemp /var/tmp/stackd-XXXXXX)
  trap 'rm -f "$received"' EXIT
  trap 'exit 1' HUP PIPE TERM
  cat >"$received"
  echo "$digest  $received" | sha256sum --check --quiet
fi

exec 9>/run/stackd-install.lock
if ! flock --nonblock 9; then
  step "wait for an earlier run to finish"
  flock --verbose --timeout "$lock_seconds" 9
fi
mkdir -p "$work"

# shellcheck disable=SC2046
case $action in
  prepare)
    step "update the package lists"
    try_unlocked apt-get update --quiet || step "go on with the old lists of the sources that failed (see $log)"
    [ "$digest" = none ] || [ -e "$package" ] || keep_package
    step "download the packages"
    apt_install --download-only --reinstall $(wanted_packages)
    for tool; do
      step "install $tool"
      try_install "$tool" || step "go on without $tool, which apt could not install (see $log)"
    done
    ;;
  install)
    step "install the packages"
    systemctl cat haproxy.service >/dev/null 2>&1 || touch "$haproxy_is_new"
    apt_install --reinstall $(wanted_packages)
    # The package starts a service of its own, but stackd runs HAProxy itself.
    if [ -e "$haproxy_is_new" ] && systemctl cat haproxy.service >/dev/null 2>&1; then
      try systemctl disable --now haproxy.service || fail
    fi
    rm -r "$work"
    ;;
esac
