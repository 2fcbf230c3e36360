"""Service discovery without DNS: each process task has a hosts file that is updated while it runs.

This is used on hosts without nftables. Other tasks use stackd's DNS server (see `dns`), and have a static hosts file with only
their own name.

The file is in the task's directory and is mounted at /etc/hosts. It lists the local tasks that share a network with the task,
from when they are running and healthy until they exit. Tasks on other nodes are never listed.

Stacks on a shared network may have services with the same name. Such a name resolves only to the task's own stack as long as
that service has local tasks, even if none is running: no answer is better than another stack's address.
"""

from __future__ import annotations

import errno
import os
import threading
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from stackd.agent.executor.monitor.disk import is_disk_full
from stackd.base.ids import TaskId

_LOOPBACK = (
    "127.0.0.1\tlocalhost\n::1\tlocalhost ip6-localhost ip6-loopback\n"
    "fe00::0\tip6-localnet\nff00::0\tip6-mcastprefix\nff02::1\tip6-allnodes\nff02::2\tip6-allrouters\n"
)

_SYSTEMD_RESOLV = Path("/run/systemd/resolve/resolv.conf")

MAX_HOSTS_LINES = 1000
"""Maximum number of entries in a hosts file. Resolvers read the whole file for every lookup."""


def own_names(hostname: str, domain: str) -> str:
    """Return the names for a task's own line in its hosts file. `hostname -f` prints the first."""
    return f"{hostname}.{domain} {hostname}" if domain else hostname


def static_hosts(hostname: str, address: str, extra_hosts: Iterable[str]) -> str:
    """Return the static part of a hosts file: loopback, the task's own name, and the extra hosts from its spec."""
    own = f"{address}\t{hostname}\n" if address else ""
    return _LOOPBACK + own + "".join(f"{line.replace(' ', chr(9), 1)}\n" for line in extra_hosts)


def build_resolv_conf(servers: tuple[str, ...], search: tuple[str, ...], options: tuple[str, ...], host: str) -> str:
    """Return a resolv.conf based on the host's, in which any given servers, search domains and options replace the host's."""
    given = {"nameserver": servers, "search": search, "options": options}
    kept = [line for line in host.splitlines() if not given.get(_kind(line))]
    own = [f"nameserver {server}" for server in servers]
    own += [f"{kind} {' '.join(fields)}" for kind, fields in (("search", search), ("options", options)) if fields]
    return "\n".join([*own, *kept]) + "\n"


def stackd_resolv_conf(address: str, search: tuple[str, ...], options: tuple[str, ...], host: str) -> str:
    """Return a resolv.conf that points at stackd's DNS server at `address`.

    As in Docker, `ndots:0` is the default, so service names resolve at once and before any wildcard in a search domain.
    """
    given = options or tuple(word for line in host.splitlines() if _kind(line) == "options" for word in line.split()[1:])
    if not any(option.startswith("ndots:") for option in given):
        given = (*given, "ndots:0")
    return build_resolv_conf((address,), search, given, host)


def _kind(line: str) -> str:
    word = line.split()[0] if line.split() else ""
    return "search" if word == "domain" else word


def host_resolv_conf(*, reachable: bool, path: Path = Path("/etc/resolv.conf"), upstream_path: Path = _SYSTEMD_RESOLV) -> str:
    """Return the host's resolv.conf. Unless loopback is `reachable`, replace a local stub resolver with its upstream
    servers.
    """
    text = path.read_text() if path.exists() else ""
    lines = text.splitlines()
    if not reachable and any(_is_loopback(line) for line in lines):
        lines = (
            upstream_path.read_text().splitlines()
            if upstream_path.exists()
            else [line for line in lines if not _is_loopback(line)]
        )
    return "\n".join(lines) + "\n"


def _is_loopback(line: str) -> bool:
    fields = line.split()
    return len(fields) >= 2 and fields[0] == "nameserver" and (fields[1].startswith("127.") or fields[1] == "::1")


@dataclass(slots=True)
class HostsEntry:
    """One task's data for generating the /etc/hosts files of this node's tasks, including its names on each network.

    `file` is its hosts file (None if it uses DNS), and `own` is that file's static part. `address` is its address on the node's
    bridge, and `addresses` maps network names to its overlay addresses.
    """

    stack: str
    address: str
    names: Mapping[str, tuple[str, ...]]
    file: Path | None
    own: str
    present: bool = False
    stale: bool = False
    """True if the task's hosts file still has to be rewritten."""
    addresses: Mapping[str, str] = field(default_factory=dict)


class HostsFiles:
    """Maintains the hosts files of the local tasks that have an address. Thread-safe.

    Every method is idempotent. After an OSError for a full disk some files are out of date, and the call must be repeated.
    """

    def __init__(self) -> None:
        self._members: dict[TaskId, HostsEntry] = {}
        self._readers: dict[TaskId, HostsEntry] = {}
        """The members that have a file. Usually there are none, and then a change costs nothing."""
        self._lock = threading.Lock()

    def register(self, task_id: TaskId, member: HostsEntry) -> None:
        """Start maintaining the /etc/hosts file of a task that is being created, or was found running after a daemon restart,
        and write that file.
        """
        with self._lock:
            self._readers.pop(task_id, None)
            with self._marking_shadowed(member.stack):
                self._members[task_id] = member
            if member.file is not None:
                self._readers[task_id] = member
                self._write(member)  # not as a stale file: if this fails, the task's cleanup must not try it again
            self._write_stale()

    def announce(self, task_id: TaskId) -> None:
        """Add a running task to the other tasks' hosts files."""
        self._set_visible(task_id, present=True)

    def withdraw(self, task_id: TaskId) -> None:
        """Remove a stopping task from the other tasks' hosts files."""
        self._set_visible(task_id, present=False)

    def unregister(self, task_id: TaskId) -> None:
        """Forget a removed task, and stop maintaining its hosts file."""
        self.withdraw(task_id)
        with self._lock:
            member = self._members.get(task_id)
            if member is not None:
                self._readers.pop(task_id, None)
                with self._marking_shadowed(member.stack):
                    del self._members[task_id]
            self._write_stale()

    def _own_names(self, stack: str) -> set[tuple[str, str]]:
        """Return the (network, DNS name) pairs of the services in one stack, for the /etc/hosts files of its tasks."""
        own = (member.names for member in self._members.values() if member.stack == stack)
        return {(network, name) for networks in own for network, names in networks.items() for name in names}

    @contextmanager
    def _marking_shadowed(self, stack: str) -> Iterator[None]:
        """Mark a stack's /etc/hosts files for rewriting if, in the block, the stack gains or loses a service name that another
        stack also uses.
        """
        readers = [member for member in self._readers.values() if member.stack == stack]
        before = self._own_names(stack) if readers else set()
        yield
        changed = self._own_names(stack) ^ before if readers else set()
        others = (member.names for member in self._members.values() if member.stack != stack)
        if changed and any(name in names.get(network, ()) for names in others for network, name in changed):
            for member in readers:
                member.stale = True

    def _set_visible(self, task_id: TaskId, *, present: bool) -> None:
        with self._lock:
            member = self._members.get(task_id)
            if member is None:
                return
            if member.present != present:
                member.present = present
                for other in self._readers.values():
                    other.stale = other.stale or bool(other.names.keys() & member.names.keys())
            self._write_stale()

    def _write_stale(self) -> None:
        for member in self._readers.values():
            if member.stale:
                self._write(member)

    def _write(self, member: HostsEntry) -> None:
        """Rewrite a hosts file in place, because it is bind-mounted. A single write keeps partial lines short-lived."""
        assert member.file is not None
        claims = {name for network, name in self._own_names(member.stack) if network in member.names}
        present = (other for other in self._members.values() if other.present)
        lines = [line for other in present for line in _lines(other, member, claims if other.stack != member.stack else ())]
        data = (member.own + "".join(lines[:MAX_HOSTS_LINES])).encode()
        try:
            descriptor = os.open(member.file, os.O_WRONLY | os.O_CREAT | os.O_NOFOLLOW, 0o644)
        except OSError as error:
            if is_disk_full(error):
                raise
            member.stale = False  # the task's directory is being removed
            return
        try:
            if os.write(descriptor, data) < len(data):
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), str(member.file))
            os.ftruncate(descriptor, len(data))
        finally:
            os.close(descriptor)
        member.stale = False


def _lines(other: HostsEntry, member: HostsEntry, claimed: Collection[str]) -> list[str]:
    """Return the /etc/hosts lines through which the task `member` resolves the task `other`. Names in `claimed` are omitted,
    because `member`'s own stack has services with those names.
    """
    found: dict[str, str] = {}
    for network in (one for one in other.names if one in member.names):
        own = other.addresses.get(network, other.address) if network in member.addresses else other.address
        found |= {name: own for name in other.names[network] if name not in claimed}
    by_address = {address: [name for name in found if found[name] == address] for address in found.values()}
    return [f"{address}\t{' '.join(names)}\n" for address, names in by_address.items()]
