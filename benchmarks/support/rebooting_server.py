"""A server with Docker whose power can be cut. Each boot has new namespaces and a new boot ID, and only its files remain."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from benchmarks.peers.cgroups import removing_new_cgroups
from tests.support.hosts.namespaces import NET, PATH, Host, network_of_hosts

_NAMESPACES = ("unshare", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc")

_INIT = f"""
set -e
mount -t tmpfs run /run
cat /proc/sys/kernel/random/uuid > /run/boot_id
mount --bind /run/boot_id /proc/sys/kernel/random/boot_id
echo nameserver {NET}.2 > /run/resolv.conf
mount --bind /run/resolv.conf /etc/resolv.conf
if [ -d /etc/docker ]; then mount -t tmpfs docker /etc/docker; fi
dockerd --data-root "$PWD/docker" --host "$DOCKER_HOST" --cgroup-parent "/$0" &
until docker version > /dev/null 2>&1; do sleep 0.1; done
"$@" &
wait
"""
"""Starts Docker and then a daemon, as systemd orders them."""


@dataclass(frozen=True)
class Boot:
    """A running server. `neighbor` is another host of its network, and `init` the ID of its first process."""

    host: Host
    neighbor: Host
    init: int
    began: float

    @property
    def daemon(self) -> int:
        """Return the ID of the process that was started after Docker."""
        return next(pid for pid in _children(self.init) if b"\0daemon\0" in Path(f"/proc/{pid}/cmdline").read_bytes())


@contextlib.contextmanager
def booted(home: Path, environment: Mapping[str, str], daemon: Sequence[str]) -> Iterator[Boot]:
    """Run the server whose files are in `home` during the block, and then kill all its processes at once."""
    cgroup = f"stackd-bench-{os.getpid()}-{home.name}"
    with network_of_hosts(2) as network, removing_new_cgroups(cgroup), (home / "boot.log").open("ab") as log:
        host, neighbor = network.hosts
        began = time.monotonic()
        command = [*host.enter, *_NAMESPACES, "bash", "-c", _INIT, cgroup, *daemon]
        with subprocess.Popen(command, cwd=home, env={"PATH": PATH, **environment}, stdout=log, stderr=log) as process:
            while not _children(process.pid):
                if process.poll() is not None:
                    raise RuntimeError(f"the server did not boot: {Path(log.name).read_text()}")
                time.sleep(0.01)
            (init,) = _children(process.pid)
            try:
                yield Boot(host, neighbor, init, began)
            finally:
                os.kill(init, signal.SIGKILL)


def cpu_seconds(pid: int) -> float:
    """Return the CPU time of a process and its descendants, both running and ended."""
    try:
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    except FileNotFoundError, ProcessLookupError:
        return 0.0
    own = sum(map(int, fields[11:15])) / os.sysconf("SC_CLK_TCK")
    return own + sum(map(cpu_seconds, _children(pid)))


def _children(pid: int) -> list[int]:
    found: list[int] = []
    for thread in Path(f"/proc/{pid}/task").glob("*"):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            found += map(int, (thread / "children").read_text().split())
    return found
