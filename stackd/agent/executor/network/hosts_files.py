"""How process tasks find each other without DNS: a hosts file each, which is kept up to date while they run.

That is for tasks of earlier versions, and for hosts without nftables. Others ask us (see resolving.py): their hosts file has
themselves alone, and doesn't change.

Every task has a hosts file in its directory on the host, mounted at its /etc/hosts, with the addresses of the tasks of this
node it shares a network with. A task is in the others' files from the moment it runs (and is healthy) until it ends.
Tasks of other nodes are in no file.

Stacks that share a network may have services of the same name. For a task such a name means its own stack's service, as long as
that has tasks here, also while none of them runs: the other one's would be worse than none.
"""

from __future__ import annotations

import errno
import os
import threading
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field
from pathlib import Path

from stackd.agent.executor.monitor.disk import is_full
from stackd.base.ids import TaskId

_LOOPBACK = "127.0.0.1\tlocalhost\n::1\tlocalhost ip6-localhost ip6-loopback\n"

_SYSTEMD_RESOLV = Path("/run/systemd/resolve/resolv.conf")

MANY_LINES = 1000
"""The most addresses in one hosts file: a resolver reads all of it for each question."""


def own_hosts(hostname: str, address: str, further: Iterable[str]) -> str:
    """The part of a hosts file that stays: the task itself, and the lines its spec names."""
    own = f"{address}\t{hostname}\n" if address else ""
    return _LOOPBACK + own + "".join(f"{line.replace(' ', chr(9), 1)}\n" for line in further)


def resolver(servers: tuple[str, ...], search: tuple[str, ...], options: tuple[str, ...], host: str) -> str:
    """A resolv.conf: the host's lines, but for those kinds of which the spec names its own."""
    given = {"nameserver": servers, "search": search, "options": options}
    kept = [line for line in host.splitlines() if not given.get(_kind(line))]
    own = [f"nameserver {server}" for server in servers]
    own += [f"{kind} {' '.join(words)}" for kind, words in (("search", search), ("options", options)) if words]
    return "\n".join([*own, *kept]) + "\n"


def own_resolver(address: str, search: tuple[str, ...], options: tuple[str, ...], host: str) -> str:
    """The same for a task that asks us at `address`. Names without a dot are taken as they are at first, as in Docker: a
    service is found at once, and no domain's wildcard comes before it."""
    given = options or tuple(word for line in host.splitlines() if _kind(line) == "options" for word in line.split()[1:])
    if not any(option.startswith("ndots:") for option in given):
        given = (*given, "ndots:0")
    return resolver((address,), search, given, host)


def _kind(line: str) -> str:
    word = line.split()[0] if line.split() else ""
    return "search" if word == "domain" else word


def host_resolver(*, reachable: bool, path: Path = Path("/etc/resolv.conf"), behind: Path = _SYSTEMD_RESOLV) -> str:
    """The host's resolv.conf. Unless the host's loopback is `reachable`, a resolver there is of no use, but the ones behind
    it are."""
    text = path.read_text() if path.exists() else ""
    lines = text.splitlines()
    if not reachable and any(_is_loopback(line) for line in lines):
        lines = behind.read_text().splitlines() if behind.exists() else [line for line in lines if not _is_loopback(line)]
    return "\n".join(lines) + "\n"


def _is_loopback(line: str) -> bool:
    words = line.split()
    return len(words) >= 2 and words[0] == "nameserver" and (words[1].startswith("127.") or words[1] == "::1")


@dataclass(slots=True)
class Member:
    """A task among its neighbours: its names on each network, and its hosts file with the part that stays; without a file it
    finds the others in another way. `address` is the one in the node's own network, `addresses` are those on networks where it
    has one, by the network's name."""

    stack: str
    address: str
    names: Mapping[str, tuple[str, ...]]
    file: Path | None
    own: str
    present: bool = False
    stale: bool = False
    """Its file is to be written (and couldn't be, so far)."""
    addresses: Mapping[str, str] = field(default_factory=dict)


class Neighbours:
    """The tasks of one node that have an address. Safe to call from any thread. Each change may be repeated, and is to be if it
    raised OSError because there was no room: then some files are behind."""

    def __init__(self) -> None:
        self._members: dict[TaskId, Member] = {}
        self._lock = threading.Lock()

    def enter(self, task_id: TaskId, member: Member) -> None:
        """A task is being prepared (or was found): write its file and keep it up to date."""
        with self._lock:
            before = self._claims(member.stack)
            self._members[task_id] = member
            self._write(member)
            self._mark_misled(member.stack, before)
            self._write_stale()

    def announce(self, task_id: TaskId) -> None:
        """The task runs: let the others find it."""
        self._show(task_id, present=True)

    def withdraw(self, task_id: TaskId) -> None:
        """The task ends: let nobody find it any more."""
        self._show(task_id, present=False)

    def leave(self, task_id: TaskId) -> None:
        """The task is gone."""
        self.withdraw(task_id)
        with self._lock:
            member = self._members.get(task_id)
            if member is not None:
                before = self._claims(member.stack)
                del self._members[task_id]
                self._mark_misled(member.stack, before)
            self._write_stale()

    def _claims(self, stack: str) -> set[tuple[str, str]]:
        """Networks and names that mean the stack's own services to its tasks."""
        own = (member.names for member in self._members.values() if member.stack == stack)
        return {(network, name) for networks in own for network, names in networks.items() for name in names}

    def _mark_misled(self, stack: str, before: set[tuple[str, str]]) -> None:
        """The stack claimed other names `before`: where another one has those too, its tasks' files are wrong now."""
        changed = self._claims(stack) ^ before
        others = [member.names for member in self._members.values() if member.stack != stack]
        if any(name in names.get(network, ()) for network, name in changed for names in others):
            for member in self._members.values():
                member.stale = member.stale or member.stack == stack

    def _show(self, task_id: TaskId, *, present: bool) -> None:
        with self._lock:
            member = self._members.get(task_id)
            if member is None:
                return
            if member.present != present:
                member.present = present
                for other in self._members.values():
                    other.stale = other.stale or bool(other.names.keys() & member.names.keys())
            self._write_stale()

    def _write_stale(self) -> None:
        for member in self._members.values():
            if member.stale:
                self._write(member)

    def _write(self, member: Member) -> None:
        """In place, since the file is mounted; one write, so that no reader sees half a line for long."""
        if member.file is None:
            member.stale = False
            return
        claims = {name for network, name in self._claims(member.stack) if network in member.names}
        present = (other for other in self._members.values() if other.present)
        lines = [line for other in present for line in _lines(other, member, claims if other.stack != member.stack else ())]
        data = (member.own + "".join(lines[:MANY_LINES])).encode()
        try:
            descriptor = os.open(member.file, os.O_WRONLY | os.O_CREAT | os.O_NOFOLLOW, 0o644)
        except OSError as error:
            if is_full(error):
                raise
            member.stale = False  # the task's directory is just being removed
            return
        try:
            if os.write(descriptor, data) < len(data):
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), str(member.file))
            os.ftruncate(descriptor, len(data))
        finally:
            os.close(descriptor)
        member.stale = False


def _lines(other: Member, member: Member, claimed: Collection[str]) -> list[str]:
    """How `member` finds `other`, but for names that are `claimed` by its own stack."""
    found: dict[str, str] = {}
    for network in (one for one in other.names if one in member.names):
        own = other.addresses.get(network, other.address) if network in member.addresses else other.address
        found |= {name: own for name in other.names[network] if name not in claimed}
    by_address = {address: [name for name in found if found[name] == address] for address in found.values()}
    return [f"{address}\t{' '.join(names)}\n" for address, names in by_address.items()]
