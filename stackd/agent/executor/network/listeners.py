"""Who has a port of this host, for the fault that says it is taken, and whether a task has clients (/proc/net/tcp, proc(5))."""

from __future__ import annotations

import asyncio
import os
import socket
import struct
import time
from collections.abc import Iterable, Iterator, Sequence, Set
from pathlib import Path

from stackd.agent.executor.task_dir import TaskDirectory, TaskRecord
from stackd.net.kernel import sock_diag as listening
from stackd.net.kernel.conntrack import LOOPBACKS
from stackd.spec.stack import Port

_MONITOR = "/stackd/agent/executor/monitor/__main__.py"

_RELAY = "/stackd/net/relay/__main__.py"

_LISTENING = {"tcp": "0A", "udp": "07"}
"""The state of a socket that receives from anyone, as these tables write it."""

LISTEN_SECONDS = 5.0
"""How long a task without a health check may take to listen before it gets a share of the clients all the same."""

FIRST_RANDOM_PORT = 32_768
"""From here on Linux gives programs ports that leave the choice to it: clients can't know them."""

UNDER_WAY_SECONDS = 0.05
"""How long the first packet of a connection may take on a machine that has much to do. Until then a task may get clients that
were led to it just before it was to have no more."""

_PAUSE_SECONDS = 0.02

_CONNECTED = ("01", "03", "04", "08", "09", "0B")
"""Connections that the program has, is about to have, those whose client has said all, and those that it has closed though the
client hasn't got all of the answer: what is left of that goes with the task's network."""


def in_use(protocol: str, port: int) -> str:
    """The sentence for a port that a task can't have."""
    holder = listener(protocol, port)
    return f"port {port}/{protocol} is already in use on this host{f' (by {holder})' if holder else ''}"


def listener(protocol: str, port: int) -> str:
    """`nginx, process 4711`, or the task whose monitor holds it; "" if that can't be told (it belongs to another user, or has
    just gone)."""
    inodes = {inode for table in (protocol, f"{protocol}6") for inode in _inodes(table, protocol, port)}
    sockets = {f"socket:[{inode}]" for inode in inodes}
    for process in Path("/proc").glob("[0-9]*"):
        if _holds(process, sockets) if sockets else _keeps(process, protocol, port):
            return f"{_name(process)}, process {process.name}"
    return ""


def has_clients(pid: int, ports: Set[int]) -> bool:
    """Whether there are connections to these TCP ports in the network namespace of a process."""
    return bool(ports) and any(
        row[3] in _CONNECTED and int(row[1].rpartition(":")[2], 16) in ports for row in _connections(pid)
    )


def _connections(pid: int) -> Iterator[list[str]]:
    """The rows of the kernel's tables of TCP for the network namespace of a process."""
    return (line.split() for table in ("tcp", "tcp6") for line in _content(Path(f"/proc/{pid}/net", table)).splitlines()[1:])


async def until_listening(pid: int, ports: Iterable[Port] = (), further: Set[int] = frozenset()) -> None:
    """Return when a process, or one beside it in its network, listens on the targets of these ports and on the `further` ones,
    or after a while."""
    targets = {port.target for port in ports if port.protocol == "tcp"} | further
    deadline = time.monotonic() + LISTEN_SECONDS
    while not targets <= open_ports(pid) and os.path.exists(f"/proc/{pid}") and time.monotonic() < deadline:
        await asyncio.sleep(_PAUSE_SECONDS)


def awaited_ports(published: Set[int], others: Sequence[Set[int]], before: Set[int], *, has_company: bool) -> set[int]:
    """The TCP ports on which a task without a health check has to listen before it gets a share of the clients. Alone it gets
    them all at once. Where it is asked by name is known from the `others` of its service on this node, each with its ports, or
    from the one `before` it."""
    known = set.intersection(*map(set, others)) if others else set(before if has_company else ())
    return (set(published) if has_company else set()) | {port for port in known if port < FIRST_RANDOM_PORT}


def open_ports(pid: int) -> set[int]:
    """The TCP ports on which others reach a process, or one beside it in its network."""
    try:
        return listening.open_ports(f"/proc/{pid}/ns/net")
    except OSError:
        pass  # it has ended, or that takes root
    listeners = (row[1].split(":") for row in _connections(pid) if row[3] == _LISTENING["tcp"])
    return {int(port, 16) for address, port in listeners if not address.endswith(LOOPBACKS)}


def default_gateway(pid: int) -> str:
    """Where the IPv4 packets of a process leave its network; "" if they don't, or it can't be told."""
    for row in (line.split() for line in _content(Path(f"/proc/{pid}/net/route")).splitlines()[1:]):
        if int(row[1], 16) == int(row[7], 16) == 0:
            return socket.inet_ntoa(struct.pack("=I", int(row[2], 16)))
    return ""


def _name(process: Path) -> str:
    """What people know a process by."""
    script, place = _last_words(process)
    if script.endswith(_RELAY):
        return _sharers(Path(place))
    directory = _monitored(process)
    record = directory.record() if directory is not None else None
    if directory is None or record is None:
        return _content(process / "comm").strip()
    return _task(directory, record)


def _sharers(relay: Path) -> str:
    """Whose ports a relay carries: those of a service, or of one task alone."""
    for path in (relay.parent.parent / "tasks").glob(f"{relay.name.removeprefix('sd')}*"):
        if record := TaskDirectory(path).record():
            return _task(TaskDirectory(path), record)
    return f"the service {relay.name}"


def _task(directory: TaskDirectory, record: TaskRecord) -> str:
    return f"the task {record.name.removesuffix('.' + directory.path.name)}"


def _monitored(process: Path) -> TaskDirectory | None:
    """The directory of the task whose monitor this is."""
    script, directory = _last_words(process)
    return TaskDirectory(Path(directory)) if script.endswith(_MONITOR) else None


def _last_words(process: Path) -> tuple[str, str]:
    """Our own processes are started with a script and a directory."""
    script, directory = ["", "", *_content(process / "cmdline").rstrip("\0").split("\0")][-2:]
    return script, directory


def _keeps(process: Path, protocol: str, port: int) -> bool:
    """Whether it is a monitor that keeps the port for its task: it doesn't listen there, so the kernel's tables don't say."""
    directory = _monitored(process)
    record = directory.record() if directory is not None and directory.started() else None
    return record is not None and any((one.protocol, one.published) == (protocol, port) for one in record.ports)


def _inodes(table: str, protocol: str, port: int) -> list[str]:
    rows = (line.split() for line in _content(Path("/proc/net", table)).splitlines()[1:])
    wanted = f":{port:04X}"
    return [row[9] for row in rows if row[1].endswith(wanted) and row[3] == _LISTENING[protocol]]


def _holds(process: Path, sockets: set[str]) -> bool:
    try:
        return any(os.readlink(entry.path) in sockets for entry in os.scandir(process / "fd"))
    except OSError:
        return False


def _content(path: Path) -> str:
    try:
        return path.read_text()
    except OSError:
        return ""
