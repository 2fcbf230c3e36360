"""Inspects sockets through /proc (proc(5)): which process holds a host port, and whether a task listens or has clients."""

from __future__ import annotations

import asyncio
import os
import re
import socket
import struct
import time
from collections.abc import Iterable, Iterator, Sequence, Set
from pathlib import Path

from stackd.agent.executor.task_dir import TaskDirectory, TaskRecord
from stackd.engine.state.routes.listening import FIRST_EPHEMERAL_PORT
from stackd.net.kernel import sock_diag
from stackd.net.kernel.conntrack import LOOPBACKS
from stackd.spec.stack import Port

_MONITOR = "/stackd/agent/executor/monitor/__main__.py"

_RELAY = "/stackd/net/relay/__main__.py"

_LISTENING = {"tcp": "0A", "udp": "07"}
"""The state code of a listening socket in /proc/net/tcp and /proc/net/udp."""

LISTEN_SECONDS = 5.0
"""Time to wait for a task without a health check to listen, after which it receives traffic anyway."""

IN_FLIGHT_SECONDS = 0.05
"""Maximum time that a connection's first packet is in flight on a loaded machine. A draining task can still get new connections
for this long.
"""

_PAUSE_SECONDS = 0.02

_HAS_SOCKETS = re.compile(r"^(TCP6?): inuse [1-9]", re.MULTILINE)

_CONNECTED = ("01", "03", "04", "08", "09", "0B")
"""TCP states that count as an open connection: ESTABLISHED, SYN_RECV, FIN_WAIT1, CLOSE_WAIT, LAST_ACK and CLOSING. The closing
states count because unsent data is lost when the task's network is removed.
"""


def port_in_use_message(protocol: str, port: int) -> str:
    """Return the error message for a host port that is in use, with the process that holds it."""
    holder = describe_port_holder(protocol, port)
    return f"port {port}/{protocol} is already in use on this host{f' (by {holder})' if holder else ''}"


def describe_port_holder(protocol: str, port: int) -> str:
    """Return a description of the process or task that holds a host port, such as `nginx, process 4711`.

    Return "" if the process belongs to another user or has just exited.
    """
    inodes = {inode for table in (protocol, f"{protocol}6") for inode in _inodes(table, protocol, port)}
    sockets = {f"socket:[{inode}]" for inode in inodes}
    for process in Path("/proc").glob("[0-9]*"):
        if _holds(process, sockets) if sockets else _reserves_port(process, protocol, port):
            return f"{_describe_process(process)}, process {process.name}"
    return ""


def has_foreign_listener(protocol: str, port: int, task_pids: Set[int]) -> bool:
    """Return True if a socket listens on a host port, and belongs neither to a relay nor to the tasks with these first
    processes. A task in the host's network may listen on ports that it doesn't publish.
    """
    sockets = {f"socket:[{inode}]" for table in (protocol, f"{protocol}6") for inode in _inodes(table, protocol, port)}
    if not sockets:
        return False
    supervisors = {_parent(pid) for pid in task_pids} - {0, 1}  # they adopt the orphans of a task
    for process in Path("/proc").glob("[0-9]*"):
        if not _holds(process, sockets):
            continue
        if _script_and_directory(process)[0].endswith((_RELAY, _MONITOR)):
            return False
        if any(pid in task_pids or pid in supervisors for pid in _lineage(int(process.name))):
            return False
    return True


def _lineage(pid: int) -> Iterator[int]:
    """Yield a process and its ancestors."""
    while pid:
        yield pid
        pid = _parent(pid)


def _parent(pid: int) -> int:
    """Return the parent of a process, or 0 if it has none or has exited."""
    fields = _content(Path(f"/proc/{pid}/stat")).rpartition(")")[2].split()
    return int(fields[1]) if fields else 0


def has_clients(pid: int, ports: Set[int]) -> bool:
    """Return True if there are connections to these TCP ports in the network namespace of a process."""
    if not ports:
        return False
    try:
        return not ports.isdisjoint(sock_diag.connected_ports(f"/proc/{pid}/ns/net"))
    except OSError:
        pass  # the process has exited, or this requires root
    return any(row[3] in _CONNECTED and int(row[1].rpartition(":")[2], 16) in ports for row in _connections(pid))


def _connections(pid: int) -> Iterator[list[str]]:
    """Return the rows of /proc/net/tcp and tcp6 for the network namespace of a process."""
    folder = Path(f"/proc/{pid}/net")
    return (line.split() for table in _tables_in_use(folder) for line in _content(folder / table).splitlines()[1:])


def _tables_in_use(folder: Path) -> list[str]:
    """Return the TCP tables that have sockets. Reading one scans the connections of the whole host, which takes milliseconds.

    If the counters show no socket at all, they may be missing or emulated, so both tables are returned.
    """
    counters = _content(folder / "sockstat") + _content(folder / "sockstat6")
    return [name.lower() for name in _HAS_SOCKETS.findall(counters)] or ["tcp", "tcp6"]


async def wait_listening(pid: int, ports: Iterable[Port] = (), extra_ports: Set[int] = frozenset()) -> None:
    """Wait until the network namespace of `pid` has listeners on the targets of `ports` and on `extra_ports`, or a timeout."""
    targets = {port.target for port in ports if port.protocol == "tcp"} | extra_ports
    deadline = time.monotonic() + LISTEN_SECONDS
    while not targets <= open_ports(pid) and os.path.exists(f"/proc/{pid}") and time.monotonic() < deadline:
        await asyncio.sleep(_PAUSE_SECONDS)


def awaited_ports(published: Set[int], others: Sequence[Set[int]], before: Set[int], *, has_replicas: bool) -> set[int]:
    """Return the TCP ports on which a task without a health check must listen before it receives traffic.

    The only replica of a service receives traffic at once. Unpublished ports are inferred from the listening ports of the
    service's other local tasks (`others`), or else of the task that this one replaces (`before`). A task without a listening
    port may be starting or exiting, so it is ignored.
    """
    listening = [set(ports) for ports in others if ports]
    known = set.intersection(*listening) if listening else set(before if has_replicas else ())
    return (set(published) if has_replicas else set()) | {port for port in known if port < FIRST_EPHEMERAL_PORT}


def open_ports(pid: int) -> set[int]:
    """Return the TCP ports that listen on non-loopback addresses in the network namespace of a process."""
    try:
        return sock_diag.open_ports(f"/proc/{pid}/ns/net")
    except OSError:
        pass  # the process has exited, or this requires root
    listeners = (row[1].split(":") for row in _connections(pid) if row[3] == _LISTENING["tcp"])
    return {int(port, 16) for address, port in listeners if not address.endswith(LOOPBACKS)}


def default_gateway(pid: int) -> str:
    """Return the IPv4 default gateway in the network namespace of a process, or "" if there is none or it can't be read."""
    for row in (line.split() for line in _content(Path(f"/proc/{pid}/net/route")).splitlines()[1:]):
        if int(row[1], 16) == int(row[7], 16) == 0:
            return socket.inet_ntoa(struct.pack("=I", int(row[2], 16)))
    return ""


def _describe_process(process: Path) -> str:
    """Return a user-facing name for a process: its task or service if stackd started it, else its command name."""
    script, directory_name = _script_and_directory(process)
    if script.endswith(_RELAY):
        return _describe_relay(Path(directory_name))
    directory = _monitored_task(process)
    record = directory.record() if directory is not None else None
    if directory is None or record is None:
        return _content(process / "comm").strip()
    return _describe_task(directory, record)


def _describe_relay(relay: Path) -> str:
    """Return a user-facing name for the service or task that one of stackd's userspace port proxies serves, given the proxy's
    directory.
    """
    for path in (relay.parent.parent / "tasks").glob(f"{relay.name.removeprefix('sd')}*"):
        if record := TaskDirectory(path).record():
            return _describe_task(TaskDirectory(path), record)
    return f"the service {relay.name}"


def _describe_task(directory: TaskDirectory, record: TaskRecord) -> str:
    return f"the task {record.name.removesuffix('.' + directory.path.name)}"


def _monitored_task(process: Path) -> TaskDirectory | None:
    """Return a task's state directory if the /proc directory `process` belongs to the stackd process that supervises that task,
    else None.
    """
    script, directory = _script_and_directory(process)
    return TaskDirectory(Path(directory)) if script.endswith(_MONITOR) else None


def _script_and_directory(process: Path) -> tuple[str, str]:
    """Return the last two arguments of a process. For stackd's helper processes these are a script and a directory."""
    script, directory = ["", "", *_content(process / "cmdline").rstrip("\0").split("\0")][-2:]
    return script, directory


def _reserves_port(process: Path, protocol: str, port: int) -> bool:
    """Return True if `process` supervises a stackd task and has bound this host port for it. It binds without listening, so
    /proc/net omits the socket.
    """
    directory = _monitored_task(process)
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
