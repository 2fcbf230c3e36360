"""Looks for the deadlock of DRBD on a loop device, of which its manual warns: `python -m tests.vm.mirrors.memory_pressure`.

Two guests with 1 GiB each keep PostgreSQL on DRBD, over WireGuard, on fully written files with direct I/O, as a mirror does.
stackd takes no part. Nearly all memory is taken, so the kernel must write pages through the whole path to free any. The roles
change with each round, and in the middle of a round the second copy drops out and catches up.
"""

from __future__ import annotations

import argparse
import contextlib
import itertools
import subprocess
import time
from pathlib import Path

from tests.vm.guest import AS_NEIGHBOR, Guest, create_network, eventually, output_of, remove_network
from tests.vm.image import CHECKOUT, Image

HANG_SECONDS = 300
FREE_MIB = 45
PACKAGES = """
    linux-image-cloud-amd64 initramfs-tools systemd-sysv systemd-resolved dbus openssh-server drbd-utils e2fsprogs kmod mount
    iproute2 procps wireguard-tools postgresql
"""
AS_POSTGRES = "setpriv --reuid postgres --regid postgres --clear-groups /usr/lib/postgresql/*/bin"

_ATTACH = """
    systemctl stop postgresql
    modprobe drbd usermode_helper=/bin/true
    dd if=/dev/zero of=/data.img bs=4M count=192 oflag=direct status=none
    dd if=/dev/zero of=/metadata.img bs=4M count=1 oflag=direct status=none
    losetup --direct-io=on /dev/loop0 /data.img
    losetup --direct-io=on /dev/loop1 /metadata.img
    drbdmeta --force 0 v08 /dev/loop1 flex-external create-md
    drbdsetup new-resource mirror
    drbdsetup new-minor mirror 0 0
    drbdsetup attach 0 /dev/loop0 /dev/loop1 flexible --on-io-error=detach --c-plan-ahead=0 --resync-rate=50M --c-min-rate=0
    mkdir /mirror /taken
"""
_CREATE_DATABASE = f"""
    drbdsetup primary 0
    mkfs.ext4 -q -E nodiscard /dev/drbd0
    mount /dev/drbd0 /mirror
    install -d -o postgres /mirror/db
    {AS_POSTGRES}/initdb -D /mirror/db --auth trust --no-locale --data-checksums
    echo 'create table orders (id serial, note text)' | {AS_POSTGRES}/postgres --single -D /mirror/db postgres
    echo 'host all all all trust' >>/mirror/db/pg_hba.conf
    umount /mirror
    drbdsetup secondary 0
"""
_SERVE = f"""
    drbdsetup primary 0
    mount /dev/drbd0 /mirror
    systemd-run --unit database -p OOMScoreAdjust=-1000 -p KillMode=mixed -p KillSignal=INT \\
        {AS_POSTGRES}/postgres -D /mirror/db -h '*' -k /tmp -c shared_buffers=16MB -c max_wal_size=64MB
"""
_TAKE_MEMORY = f"""
    mount -t tmpfs -o size=1g taken /taken
    fallocate --length "$(awk '/MemAvailable/ {{ print int($2 / 1024) - {FREE_MIB} }}' /proc/meminfo)MiB" /taken/memory
"""
_INSERT = "insert into orders (note) values (repeat(md5(random()::text), 8))"


def tunnel_address(guest):
    return guest.address.replace("10.88.", "10.89.")


def build_image(directory):
    image = Image(directory / "image")
    image.tree.bootstrap("trixie")
    image.tree.satisfy(PACKAGES.split())
    image.configure()
    image.write_disk()
    return image


def join_tunnel(guests):
    keys = {guest: guest.run("umask 077; wg genkey | tee /key | wg pubkey") for guest in guests}
    for guest, peer in itertools.permutations(guests):
        guest.run(f"""
            ip link add tunnel up type wireguard
            ip address add {tunnel_address(guest)}/24 dev tunnel
            wg set tunnel listen-port 51820 private-key /key
            wg set tunnel peer {keys[peer]} endpoint {peer.address}:51820 allowed-ips {tunnel_address(peer)}
        """)


def ends(guest, peer):
    return f"ipv4:{tunnel_address(guest)}:7789 ipv4:{tunnel_address(peer)}:7789"


def connect(guest, peer):
    # Without a `ko-count`, DRBD never drops a peer that is slow, which would end a deadlock and hide it.
    options = "--protocol=C --ko-count=0 --timeout=190 --ping-int=20 --ping-timeout=300 --connect-int=20"
    guest.run(f"drbdsetup connect mirror {ends(guest, peer)} {options}")


def wait_for_state(guest, state):
    def check():
        assert state in guest.run("cat /proc/drbd")

    eventually(check)


def start_writer(guest, unit, path, *properties):
    """Overwrite a file again and again through the page cache."""
    options = " ".join(f"-p {one}" for one in ("Restart=always", "StartLimitIntervalSec=0", *properties))
    guest.run(f"systemd-run --unit writer-{unit} {options} dd if=/dev/zero of={path} bs=256k count=600 conv=fsync status=none")


def count_orders(guest):
    psql = ("psql", "-h", guest.address, "-U", "postgres", "-Atc", "select count(*) from orders")
    return int(eventually(lambda: output_of(*AS_NEIGHBOR, *psql)))


def start_commits(guest, seconds, log):
    script = log.with_suffix(".sql")
    script.write_text(_INSERT)
    options = ("--no-vacuum", "--rate=10", f"--time={seconds}", f"--file={script}", "--log", f"--log-prefix={log}")
    command = (*AS_NEIGHBOR, "pgbench", "-h", guest.address, "-U", "postgres", *options, "postgres")
    return subprocess.Popen(command, stdout=subprocess.DEVNULL)


def run_round(primary, second, seconds, directory):
    """Return the times of the confirmed commits."""
    for guest in (primary, second):
        guest.run(_TAKE_MEMORY)
        start_writer(guest, "beside", "/beside")
    start_writer(primary, "inside", "/mirror/inside")
    start_writer(primary, "limited", "/mirror/limited", "MemoryMax=24M")  # as in a container
    with start_commits(primary, seconds, directory / "commits") as client:
        try:
            with contextlib.suppress(subprocess.TimeoutExpired):
                raise AssertionError(f"pgbench has ended early, with {client.wait(seconds / 2)}")
            second.run(f"drbdsetup disconnect {ends(second, primary)}")
            time.sleep(20)
            connect(second, primary)
            assert client.wait(seconds / 2 + HANG_SECONDS) == 0, "pgbench has failed"
        finally:
            client.kill()
    for guest in (primary, second):
        guest.run("systemctl stop 'writer-*'; umount /taken")
    log = directory / f"commits.{client.pid}"
    return [int(line.split()[4]) for line in log.read_text().splitlines()]


def describe_pressure(guest):
    counters = guest.run("grep -E '^(allocstall_normal|allocstall_movable|pgscan_direct|oom_kill) ' /proc/vmstat").split()
    blocked = guest.run("dmesg | grep -c 'blocked for more than'", check=False)
    return f"{guest.name}: {' '.join(counters)} blocked_tasks {blocked}"


def run(guests, minutes, rounds, directory):
    for guest in guests:
        guest.power_on(memory_mib=1024)
    for guest in guests:
        guest.wait_for_boot()
        guest.run(_ATTACH)
    join_tunnel(guests)
    for guest, peer in itertools.permutations(guests):
        connect(guest, peer)
    wait_for_state(guests[0], "cs:Connected")
    guests[0].run("drbdsetup new-current-uuid 0 --clear-bitmap")  # both files are zeros
    guests[0].run(_CREATE_DATABASE)
    print(guests[0].run("uname -r; head -1 /proc/drbd"), flush=True)

    confirmed = 0
    for number, (primary, second) in enumerate(itertools.cycle(itertools.permutations(guests))):
        primary.run(_SERVE)
        found = count_orders(primary)
        assert found == confirmed, f"{primary.name} has {found} of {confirmed} confirmed commits"
        if number == rounds:
            break
        times = run_round(primary, second, minutes * 60 // rounds, directory)
        confirmed += len(times)
        pause = max(later - earlier for earlier, later in itertools.pairwise(times))
        print(f"round {number + 1}: {len(times)} commits, longest pause {pause} s", flush=True)
        print(*map(describe_pressure, guests), sep="\n", flush=True)
        assert pause < HANG_SECONDS, "the writes have hung"
        wait_for_state(primary, "UpToDate/UpToDate")
        primary.run("systemctl stop database; umount /mirror; drbdsetup secondary 0")
    print(f"no hang in {minutes} minutes; all {confirmed} confirmed commits are there")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--minutes", type=int, default=120)
    parser.add_argument("--rounds", type=int, default=4)
    parser.add_argument("--directory", type=Path, default=CHECKOUT / "build/memory-pressure")
    options = parser.parse_args()
    image = build_image(options.directory)
    guests = [Guest(number, image, options.directory) for number in (1, 2)]
    create_network()
    try:
        run(guests, options.minutes, options.rounds, options.directory)
    finally:
        for guest in guests:
            guest.destroy()
        remove_network()


if __name__ == "__main__":
    main()
