#!/bin/sh
# Prints what a program can observe in its container, as `NAME=VALUE` lines, following the OCI runtime and image specifications.
# Values that differ between any two containers (host name, addresses) are replaced with placeholders.

show() { name=$1; shift; echo "$name=$( ("$@") 2>&1 | tr '\n' '|')"; }
status() { show "process.$1" awk -v key="$1:" '$1 == key { $1 = ""; print }' /proc/self/status; }
describe() { for path; do stat -c '%N %F %a %u:%g' "$path"; done; }
# Mount points with their type and the flags that programs notice. Bind mounts have the type of a host's filesystem.
mount_of() {
  awk -v point="$1" '$2 == point { last = $0 } END { print last }' /proc/mounts | while read -r _ _ kind options _; do
    case $1 in /proc*|/sys*|/dev*|/memory*) echo "$kind $options" | tr ' ,' '\n\n' | grep -xE 'r[ow]|no(suid|dev|exec)|[a-z]*(fs|pts|proc|queue)' ;;
      *) echo "${options%%,*}" ;; esac
  done
}
anonymous() { sed "s/$(hostname)/HOSTNAME/g"; }
own_address() { ip -o -4 address | awk -v own="$(hostname -i)/" 'index($4, own) == 1 { print $2 }'; }
may_write() { for path; do (: >> "$path") 2> /dev/null && echo "$path"; done; }
tree() { find "$1" | sort | while read -r path; do stat -c '%N %F %a %u:%g %t,%T' "$path"; [ -d "$path" ] || stat -c '%h %Y' "$path"; done; }

# The process
echo "process.is_1=$([ $$ = 1 ] && echo yes || echo no)"
echo "process.parent=$PPID"
echo "process.arguments=$*"
show process.session awk -v pid=$$ '{ print ($5 == pid), ($6 == 1), ($7 != 0), ($8 == pid) }' /proc/$$/stat
show process.others sh -c "ps -o pid,ppid | awk '\$2 == 0 { print \$1 }'"
show process.owner_of_1 stat -c %u:%g /proc/1
show process.directory pwd
show process.umask umask
echo "process.environment=$(env | sort | anonymous | tr '\n' '|')"
for key in Uid Gid Groups CapInh CapPrm CapEff CapBnd CapAmb NoNewPrivs Seccomp SigBlk SigIgn; do status $key; done
show process.descriptors ls /proc/self/fd
show process.oom_score_adj cat /proc/self/oom_score_adj
show process.open_files ulimit -n
show process.core_size ulimit -c
show process.unshare unshare -U true
show process.mount mount -t tmpfs none /tmp

# Standard streams
for number in 0 1 2; do echo "stream.$number=$(stat -L -c '%F %u' /proc/$$/fd/$number)"; done
echo stream.stdout=written > /dev/stdout
echo stream.stderr=written > /dev/stderr
echo stream.of_process_1=written > /proc/1/fd/1
echo "stream.long_line=$(head -c 100000 /dev/zero | tr '\0' x)"

# Names and network
echo "network.hostname=$(cat /etc/hostname | anonymous)"
echo "network.hosts=$(sed "s/^$(hostname -i)\b/ADDRESS/" /etc/hosts | anonymous | sort | tr '\n' '|')"
show network.own_interface own_address
show network.name_servers grep '^nameserver\|^options' /etc/resolv.conf
for name in ip_unprivileged_port_start ping_group_range; do show "network.$name" cat /proc/sys/net/ipv4/$name; done

# Filesystems
show files.root ls -A /
show files.dev ls -A /dev
show files.etc describe / /.dockerenv /etc/mtab /etc/hosts /etc/hostname /etc/resolv.conf /tmp
show files.devices describe /dev/null /dev/zero /dev/full /dev/random /dev/urandom /dev/tty /dev/ptmx /dev/pts/ptmx /dev/fd /dev/shm
show files.shm_size sh -c "df -k /dev/shm | awk 'NR == 2 { print \$2 }'"
show files.writable may_write /new /tmp/new /dev/new /dev/shm/new /etc/hosts /etc/hostname /etc/resolv.conf /proc/sys/kernel/hostname /proc/sysrq-trigger
show files.masked sh -c 'cat /proc/kcore /proc/keys /proc/timer_list | wc -c; ls /sys/firmware /proc/acpi'
show files.cgroups sh -c 'cd /sys/fs/cgroup; [ -e cgroup.procs ] || [ -e memory/cgroup.procs ] && echo mounted'
for point in / /proc /proc/sys /proc/bus /proc/irq /sys /dev /dev/pts /dev/shm /dev/mqueue /etc/hosts /etc/hostname /etc/resolv.conf $PROBE_MOUNTS; do
  show "mount.$point" mount_of "$point"
done
for path in $PROBE_TREES; do show "tree.$path" tree "$path"; done
[ -z "$PROBE_COMMAND" ] || show command sh -c "$PROBE_COMMAND"

trap 'exit 3' TERM
trap 'exit 4' 37
echo end=yes
while :; do sleep 1000 & wait; done
