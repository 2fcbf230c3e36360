# Prints the facts of `System` in system.py. It changes nothing, and needs no root.
PATH=$PATH:/usr/local/sbin:/usr/local/bin:/usr/sbin:/sbin:/snap/bin
[ ! -r /etc/os-release ] || . /etc/os-release

is_unfinished() { # PACKAGE...
  dpkg-query --show --showformat '${db:Status-Status}\n' "$@" 2>/dev/null | grep -qE '^(half-|unpacked)'
}

lock=/run/stackd-install.lock # of install.sh
if [ -r $lock ] && ! flock --shared --nonblock 9 9<$lock; then
  echo stackd:is_installing=true
fi
echo "stackd:distribution=${ID:-$(uname -s)}"
echo "stackd:release=${VERSION_ID:-}"
echo "stackd:architecture=$(dpkg --print-architecture 2>/dev/null || uname -m)"
if [ -d /run/systemd/system ]; then
  echo stackd:has_systemd=true
fi
if command -v stackd >/dev/null && ! is_unfinished stackd; then
  echo stackd:has_stackd=true
fi
if { command -v docker || command -v dockerd; } >/dev/null && ! is_unfinished docker.io docker-cli; then
  echo stackd:has_docker=true
fi
case $(command -v docker) in
  */snap/bin/*) echo stackd:has_docker_snap=true ;;
esac

missing_tools() {
  command -v wg >/dev/null || echo wireguard-tools
  [ -d /sys/module/wireguard ] || modinfo wireguard >/dev/null 2>&1 || command -v wireguard-go >/dev/null || echo wireguard-go
  ! modinfo drbd >/dev/null 2>&1 || command -v drbdsetup >/dev/null || echo drbd-utils
  ! grep -qs Y /sys/module/apparmor/parameters/enabled || command -v apparmor_parser >/dev/null || echo apparmor
  command -v xz >/dev/null || echo xz-utils
}

echo "stackd:missing_tools=$(missing_tools | tr '\n' ' ')"
if systemctl show --property=ExecStart stackd.service 2>/dev/null | grep -q 'path=/usr/bin/stackd '; then
  echo "stackd:package_version=$(dpkg-query --show --showformat '${Version}' stackd 2>/dev/null)"
fi
if systemctl --quiet is-active stackd.service 2>/dev/null; then
  echo stackd:runs_service=true
fi
