"""Looks for the deadlock of DRBD on a loop device, of which its manual warns: `python -m tests.vm.mirrors.memory_pressure`.

Two guests with 1 GiB each keep PostgreSQL on a mirror that the adapter has made, over the kernel's WireGuard. No daemon runs.
Nearly all memory is taken, so the kernel must write pages through the whole path to free any. The roles change with each round,
and in the middle of a round the second copy drops out and catches up.
"""

from __future__ import annotations

import argparse
import itertools
import subprocess
import time
from contextlib import ExitStack
from pathlib import Path

from stackd.engine.state.values.mirrors import Link
from tests.vm.guest import AS_NEIGHBOR, Guest, create_network, eventually, output_of, remove_network
from tests.vm.image import CHECKOUT
from tests.vm.mirrors.adapter import MIB, NUMBER, ROOT, Node, build_image

SIZE = 640 * MIB
FREE_MIB = 45
BURST_MIB = 56
TIMEOUT_SECONDS = 60
HANG_SECONDS = 180
"""Less than the time after which DRBD drops a slow peer, which would end a deadlock and hide it."""
AS_POSTGRES = "setpriv --reuid postgres --regid postgres --clear-groups /usr/lib/postgresql/*/bin"

_CREATE_DATABASE = f"""
    install -d -o postgres /mirror/db
    {AS_POSTGRES}/initdb -D /mirror/db --auth trust --no-locale --data-checksums
    echo 'create table orders (id serial, note text)' | {AS_POSTGRES}/postgres --single -D /mirror/db postgres
    echo 'host all all all trust' >>/mirror/db/pg_hba.conf
"""
_BIND = f"mkdir -p {ROOT}/volume; mount --bind {ROOT}/volume /mirror"
_SERVE = f"""
    systemd-run --unit database -p OOMScoreAdjust=-1000 -p KillMode=mixed -p KillSignal=INT \\
        {AS_POSTGRES}/postgres -D /mirror/db -h '*' -k /tmp -c shared_buffers=16MB -c max_wal_size=64MB
"""
_TAKE_MEMORY = f"""
    mount -t tmpfs -o size=1g taken /taken
    fallocate --length "$(awk '/MemAvailable/ {{ print int($2 / 1024) - {FREE_MIB} }}' /proc/meminfo)MiB" /taken/memory
"""
_INSERT = "insert into orders (note) values (repeat(md5(random()::text), 8))"


def join_tunnel(nodes):
    keys = {node: node.run("umask 077; wg genkey | tee /key | wg pubkey") for node in nodes}
    for node, peer in itertools.permutations(nodes):
        node.run(f"""
            ip link add tunnel up type wireguard
            ip address add {node.address}/16 dev tunnel
            wg set tunnel listen-port 51820 private-key /key
            wg set tunnel peer {keys[peer]} endpoint {peer.guest.address}:51820 allowed-ips {peer.address}
        """)


def connect(nodes):
    for node, peer in itertools.permutations(nodes):
        node.connect_to(peer)


def repeat_dd(guest, unit, operands, *properties):
    options = " ".join(f"-p {one}" for one in ("Restart=always", "StartLimitIntervalSec=0", *properties))
    guest.run(f"systemd-run --unit writer-{unit} {options} dd if=/dev/zero {operands} status=none")


def start_writer(guest, unit, path, *properties):
    """Overwrite a file again and again through the page cache."""
    repeat_dd(guest, unit, f"of={path} bs=256k count=600 conv=fsync", *properties)


def start_greedy_program(guest):
    """Ask for more than the available memory, again and again. With writers alone, kswapd keeps up, and no allocation waits."""
    repeat_dd(guest, "greedy", f"of=/dev/null bs={BURST_MIB}M count=1", "RestartSec=3", "OOMScoreAdjust=1000")


def count_orders(guest):
    psql = ("psql", "-h", guest.address, "-U", "postgres", "-Atc", "select count(*) from orders")
    return int(eventually(lambda: output_of(*AS_NEIGHBOR, *psql)))


def start_commits(guest, seconds, log):
    script = log.with_suffix(".sql")
    script.write_text(_INSERT)
    options = ("--no-vacuum", "--rate=10", f"--time={seconds}", f"--file={script}", "--log", f"--log-prefix={log}")
    command = (*AS_NEIGHBOR, "pgbench", "-h", guest.address, "-U", "postgres", *options, "postgres")
    return subprocess.Popen(command, stdout=subprocess.DEVNULL)


def watch(node, client, seconds):
    """Log the state of the link for a while, or until the client has ended."""
    deadline = time.monotonic() + seconds
    while client.poll() is None and time.monotonic() < deadline:
        print(time.strftime("  %T"), *node.run("grep -E 'cs:|ns:' /proc/drbd").split(), flush=True)
        time.sleep(60)


def run_round(primary, second, seconds, directory):
    """Return the times of the confirmed commits."""
    for node in (primary, second):
        node.run(_TAKE_MEMORY)
        start_writer(node, "beside", "/beside")
        start_greedy_program(node)
    start_writer(primary, "inside", "/mirror/inside")
    start_writer(primary, "limited", "/mirror/limited", "MemoryMax=24M")  # as in a container
    with start_commits(primary.guest, seconds, directory / "commits") as client:
        try:
            watch(primary, client, seconds / 2)
            second.disconnect()
            primary.disconnect()
            primary.resume()
            time.sleep(20)
            connect((primary, second))
            watch(primary, client, seconds / 2 + HANG_SECONDS)
            assert client.poll() == 0, "pgbench has failed, or hangs"
        finally:
            client.kill()
    for node in (primary, second):
        node.run("systemctl stop 'writer-*'; umount /taken")
    log = directory / f"commits.{client.pid}"
    return [int(line.split()[4]) for line in log.read_text().splitlines()]


def describe_pressure(guest):
    counters = guest.run("grep -E '^(allocstall_normal|allocstall_movable|pgscan_direct|oom_kill) ' /proc/vmstat").split()
    blocked = guest.run("dmesg | grep -c 'blocked for more than'", check=False)
    return f"{guest.name}: {' '.join(counters)} blocked_tasks {blocked}"


def create_mirror(nodes):
    for node in nodes:
        node.guest.power_on(memory_mib=1024)
    for node in nodes:
        node.guest.wait_for_boot()
        node.run("systemctl stop postgresql; mkdir /mirror /taken")
        node.start_adapter(TIMEOUT_SECONDS)
        node.reserve(SIZE)
    join_tunnel(nodes)
    primary, second = nodes
    primary.create(NUMBER, SIZE)
    second.reset(NUMBER, SIZE)
    connect(nodes)
    primary.run(f"{_BIND}; {_CREATE_DATABASE}")
    print(primary.run("uname -r; head -1 /proc/drbd"), flush=True)
    primary.wait_for(link=Link.IN_SYNC)


def switch(primary, second):
    primary.wait_for(link=Link.IN_SYNC)
    primary.run("systemctl stop database; umount /mirror")
    primary.unmount()
    primary.demote()
    second.promote()
    second.mount()
    second.run(_BIND)


def run(nodes, minutes, rounds, directory):
    create_mirror(nodes)
    confirmed = 0
    for number, (primary, second) in enumerate(itertools.cycle(itertools.permutations(nodes))):
        primary.run(_SERVE)
        found = count_orders(primary.guest)
        assert found == confirmed, f"{primary.guest.name} has {found} of {confirmed} confirmed commits"
        if number == rounds:
            break
        times = run_round(primary, second, minutes * 60 // rounds, directory)
        confirmed += len(times)
        pause = max(later - earlier for earlier, later in itertools.pairwise(times))
        print(f"round {number + 1}: {len(times)} commits, longest pause {pause} s", flush=True)
        print(*(describe_pressure(node.guest) for node in nodes), sep="\n", flush=True)
        assert pause < HANG_SECONDS, "the writes have hung"
        switch(primary, second)
    for node in nodes:
        stalls = node.run("awk '/^allocstall/ { sum += $2 } END { print sum }' /proc/vmstat")
        assert int(stalls), f"no allocation on {node.guest.name} had to wait for memory, so the run shows nothing"
    print(f"no hang in {minutes} minutes; all {confirmed} confirmed commits are there")


def save_evidence(guest):
    """Keep DRBD's state and the kernel's log, with the stacks of all blocked tasks."""
    report = guest.run("cat /proc/drbd /proc/meminfo; echo w >/proc/sysrq-trigger; dmesg", check=False)
    (guest.directory / "kernel.log").write_text(report)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--minutes", type=int, default=120)
    parser.add_argument("--rounds", type=int, default=4)
    parser.add_argument("--directory", type=Path, default=CHECKOUT / "build/memory-pressure")
    options = parser.parse_args()
    image = build_image(options.directory, ("wireguard-tools", "postgresql"))
    nodes = [Node(Guest(number, image, options.directory)) for number in (1, 2)]
    create_network()
    with ExitStack() as cleanup:
        cleanup.callback(remove_network)
        for node in nodes:
            cleanup.callback(node.stop)
            cleanup.callback(node.guest.destroy)
        for node in nodes:
            cleanup.callback(save_evidence, node.guest)
        run(nodes, options.minutes, options.rounds, options.directory)


if __name__ == "__main__":
    main()
