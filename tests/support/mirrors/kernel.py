"""A model of DRBD 8.4 with a mirror's settings, on several hosts. Every function returns new hosts.

It is no kinder than the kernel. Each side notices a broken link by itself, a failed disk freezes nothing, a frozen write that
has reached the local disk returns as a success, `primary --force` takes any disk, and where the generation IDs don't settle the
direction of a resynchronization, any direction may be chosen.

`has_all` is the truth that no program can see: the disk has every write that was ever confirmed.
"""

from __future__ import annotations

import enum
from typing import NamedTuple

from stackd.agent.mirrors.next_action import Action
from stackd.engine.state.values.mirrors import CopyState, Disk, Link

NO_GENERATION = 0
BLANK = -1
LATEST_RESYNC = "latest"


class BrokenGuaranteeError(AssertionError):
    pass


class Connection(enum.IntEnum):
    STAND_ALONE = 0
    WAITING = 1
    CONNECTED = 2
    SOURCE = 3
    TARGET = 4


class Files(NamedTuple):
    """What outlasts a reboot."""

    size_bytes: int
    is_consistent: bool = False
    generation: int = BLANK
    changed_since: int = NO_GENERATION
    """The generation from which the bitmap counts."""
    has_all: bool = False
    was_reset: bool = False
    """A snapshot has replaced the data behind DRBD's back, so only a comparison of all blocks repairs it."""


class Host(NamedTuple):
    files: Files | None = None
    disk: Disk | None = None
    """None if there is no device."""
    is_primary: bool = False
    is_frozen: bool = False
    is_mounted: bool = False
    has_users: bool = False
    has_pending_write: bool = False
    """A write has reached the local disk, and waits for a link that is dead."""
    connection: Connection = Connection.STAND_ALONE
    peer: int | None = None
    peer_disk: Disk | None = None
    is_wired: bool = False
    """Its connection really works."""

    @property
    def is_attached(self):
        return self.disk not in (None, Disk.FAILED)

    @property
    def is_connected(self):
        return self.connection >= Connection.CONNECTED


def look(host):
    """Return what the node's adapter would see."""
    files = host.files
    if files is None:
        return CopyState()
    on_disk = Disk.CONSISTENT if files.is_consistent else Disk.INCONSISTENT
    return CopyState(
        disk=host.disk or on_disk,
        link=_link(host),
        size_bytes=files.size_bytes,
        is_attached=host.is_attached,
        is_blank=files.generation == BLANK and host.disk is not Disk.FAILED,
        is_ahead=files.is_consistent and files.changed_since != NO_GENERATION and host.disk is not Disk.FAILED,
        is_primary=host.is_primary,
        is_frozen=host.is_frozen,
        is_mounted=host.is_mounted,
        has_users=host.has_users,
        last_resync=LATEST_RESYNC if _link(host) is Link.IN_SYNC else "",
    )


def _link(host):
    if not host.is_connected:
        return Link.WAITING if host.connection is Connection.WAITING else Link.DOWN
    if Disk.FAILED in (host.disk, host.peer_disk):
        return Link.DEGRADED
    return Link.IN_SYNC if host.disk is host.peer_disk is Disk.UP_TO_DATE else Link.SYNCING


def check_copies(hosts):
    """Raise BrokenGuaranteeError if the confirmed writes are on no usable disk."""
    copies = [host.files for host in hosts if host.files is not None and host.files.is_consistent]
    was_used = any(host.files is not None and host.files.generation != BLANK for host in hosts)
    if was_used and not any(files.has_all for files in copies):
        raise BrokenGuaranteeError("no copy has every confirmed write")


# What the agent does.


def perform(hosts, number, action, *, size_bytes, peer):
    """Carry out an action on one host. One that would block or fail changes nothing."""
    host = hosts[number]
    match action:
        case Action.CREATE:
            is_first = not any(other.files is not None and other.files.has_all for other in _without(hosts, number))
            files = Files(size_bytes, is_consistent=True, generation=_unused_generation(hosts), has_all=is_first)
            return _put(hosts, number, Host(files, Disk.UP_TO_DATE, is_primary=True, is_mounted=True))
        case Action.RESET:
            return _put(hosts, number, Host(Files(size_bytes), Disk.INCONSISTENT))
        case Action.ATTACH:
            return _change(hosts, number, disk=look(host).disk)
        case Action.PROMOTE:
            return _promote(hosts, number)
        case Action.MOUNT:
            return _change(hosts, number, is_mounted=not host.is_frozen)
        case Action.GROW:
            return _change_files(hosts, number, size_bytes=size_bytes)
        case Action.CONNECT:
            return _change(hosts, number, connection=Connection.WAITING, peer=peer)
        case Action.DISCONNECT:
            hosts = _notice_lost_link(cut_link(hosts, number), number)
            return _change(hosts, number, connection=Connection.STAND_ALONE, peer=None)
        case Action.RESUME:
            return _resume(hosts, number)
        case Action.DEMOTE:
            if host.has_users or host.is_frozen or host.has_pending_write:
                return hosts
            return _change(hosts, number, is_primary=False, is_mounted=False)
        case Action.KILL_USERS:
            return _change(hosts, number, has_users=False)
        case Action.DROP_DISK:
            return fail_disk(hosts, number)
        case Action.TEAR_DOWN:
            return hosts if host.has_users or host.is_frozen else reboot(hosts, number)
    raise AssertionError(action)


def _promote(hosts, number):
    host = hosts[number]
    if host.is_connected and hosts[host.peer].is_primary:
        return hosts
    is_forced = host.disk is not Disk.UP_TO_DATE
    hosts = _change(hosts, number, is_primary=True, disk=Disk.UP_TO_DATE)
    hosts = _change_files(hosts, number, is_consistent=True)
    if is_forced:
        return _begin_generation(hosts, number)
    return hosts if host.is_connected else _diverge(hosts, number)


def _resume(hosts, number):
    hosts = _change(hosts, number, is_frozen=False)
    return _end_pending_write(_diverge(hosts, number), number, {number})


# What a task does.


def start_task(hosts, number):
    """Start a task, unless the synced write that precedes each start would block."""
    written = write(_change(hosts, number, has_users=True), number)
    return hosts if written[number].has_pending_write else written


def stop_task(hosts, number):
    host = hosts[number]
    return hosts if host.is_frozen or host.has_pending_write else _change(hosts, number, has_users=False)


def can_write(host):
    return host.has_users and not host.is_frozen and not host.has_pending_write


def write(hosts, number):
    """Let a task write and sync, if it can."""
    host = hosts[number]
    if not can_write(host):
        return hosts
    is_sent = host.is_connected and host.peer_disk is not Disk.FAILED
    if is_sent and not host.is_wired:
        return _change(hosts, number, has_pending_write=host.is_attached)
    disks = {number} if host.is_attached else set()
    if is_sent and hosts[host.peer].is_attached:
        disks.add(host.peer)
    _check_data(hosts, number, "a write is confirmed")
    return _confirm(hosts, disks)


def _end_pending_write(hosts, number, disks):
    host = hosts[number]
    if host.has_pending_write and host.has_users:
        _check_data(hosts, number, "a frozen write is confirmed")
        hosts = _confirm(hosts, disks)
    return _change(hosts, number, has_pending_write=False)


def _confirm(hosts, disks):
    for number, host in enumerate(hosts):
        if number not in disks and host.files is not None:
            hosts = _change_files(hosts, number, has_all=False)
    return hosts


def _check_data(hosts, number, what):
    host = hosts[number]
    source = hosts[host.peer] if host.is_wired and not host.is_attached else host
    if not source.files.has_all:
        raise BrokenGuaranteeError(f"{what} on host {number}, whose data lacks a confirmed write")


# What the kernels do by themselves.


def kernel_steps(hosts, number, can_reach=lambda first, second: True):
    """Yield the name and the result of each step that one host's kernel could take now."""
    host = hosts[number]
    if host.is_connected and not host.is_wired:
        yield "notices the lost link", _notice_lost_link(hosts, number)
    elif host.connection is Connection.TARGET:
        yield "has caught up", _finish_target(hosts, number)
    elif host.connection is Connection.SOURCE:
        yield "has sent everything", _finish_source(hosts, number)
    elif host.connection is Connection.WAITING and number < host.peer and can_reach(number, host.peer):
        other = hosts[host.peer]
        if other.connection is Connection.WAITING and other.peer == number:
            yield from _handshakes(hosts, number, host.peer)


def _notice_lost_link(hosts, number):
    host = hosts[number]
    if not host.is_connected:
        return hosts
    hosts = _change(hosts, number, connection=Connection.WAITING, peer_disk=None)
    if not host.is_primary:
        return hosts
    if host.peer_disk is not Disk.INCONSISTENT or not host.is_attached:
        return _change(hosts, number, is_frozen=True)
    return _end_pending_write(hosts, number, {number})


def _handshakes(hosts, first, second):
    """Yield the possible results of a meeting. The first one is the most likely."""
    refused = hosts
    for number in (first, second):
        refused = _change(refused, number, connection=Connection.STAND_ALONE, peer=None)
    for source, target, is_full in _directions(hosts, first, second):
        if hosts[first].is_primary and hosts[second].is_primary:
            break
        if source is None:
            yield "connects", _join(hosts, first, second)
        elif not (hosts[target].is_primary and hosts[target].files.is_consistent):
            yield f"begins to overwrite host {target}", _begin_resync(hosts, source, target, is_full)
    yield "refuses the link", refused


def _directions(hosts, first, second):
    """Return the (source, target, is_full) that DRBD may choose. Without a source, nothing is sent."""
    one, other = hosts[first], hosts[second]
    nothing = [(None, None, False)]
    if not (one.is_attached and other.is_attached):
        # A primary without a disk accepts only the generation that it last had.
        is_bound = any(host.is_primary and not host.is_attached for host in (one, other))
        return [] if is_bound and one.files.generation != other.files.generation else nothing
    pairs = [(first, second), (second, first)]
    pairs = [(source, target) for source, target in pairs if hosts[source].files.is_consistent]
    for source, target in pairs:
        if hosts[source].files.changed_since == hosts[target].files.generation:
            return [(source, target, False)]
    if len(pairs) == 2 and one.files.generation == other.files.generation:
        # A source that has missed the end of the last resynchronization still has its bitmap.
        return [(source, target, False) for source, target in pairs if hosts[source].files.changed_since] or nothing
    return [(source, target, True) for source, target in pairs]


def _join(hosts, first, second):
    for number, peer in ((first, second), (second, first)):
        host = hosts[number]
        if host.disk is Disk.CONSISTENT:
            hosts = _change(hosts, number, disk=Disk.UP_TO_DATE)
        if not hosts[peer].is_attached and (host.is_primary or hosts[peer].is_primary):
            hosts = _diverge(hosts, number)
    for number, peer in ((first, second), (second, first)):
        hosts = _change(hosts, number, connection=Connection.CONNECTED, peer_disk=hosts[peer].disk, is_wired=True)
    for number, peer in ((first, second), (second, first)):
        if Disk.UP_TO_DATE in (hosts[number].disk, hosts[peer].disk):
            disks = {number, peer} if hosts[peer].is_attached else {number}
            hosts = _end_pending_write(_change(hosts, number, is_frozen=False), number, disks)
    return hosts


def _begin_resync(hosts, source, target, is_full):
    since = hosts[source].files.changed_since or _unused_generation(hosts)
    was_reset = hosts[target].files.was_reset and not is_full
    hosts = _change_files(hosts, source, changed_since=since)
    files = Files(hosts[target].files.size_bytes, generation=since, was_reset=was_reset)
    hosts = _join(_change(hosts, target, files=files, disk=Disk.INCONSISTENT), source, target)
    hosts = _change(hosts, source, connection=Connection.SOURCE)
    return _change(hosts, target, connection=Connection.TARGET)


def _finish_target(hosts, number):
    host = hosts[number]
    source = hosts[host.peer].files
    has_all = source.has_all and not host.files.was_reset
    files = host.files._replace(is_consistent=True, generation=source.generation, has_all=has_all)
    return _change(hosts, number, files=files, disk=Disk.UP_TO_DATE, connection=Connection.CONNECTED)


def _finish_source(hosts, number):
    hosts = _change_files(hosts, number, changed_since=NO_GENERATION)
    return _change(hosts, number, connection=Connection.CONNECTED, peer_disk=Disk.UP_TO_DATE)


def _diverge(hosts, number):
    """Begin a generation that the other copy lacks, unless there is one."""
    host = hosts[number]
    if host.disk is not Disk.UP_TO_DATE or host.files.changed_since != NO_GENERATION:
        return hosts
    return _begin_generation(hosts, number)


def _begin_generation(hosts, number):
    return _change_files(hosts, number, generation=_unused_generation(hosts), changed_since=hosts[number].files.generation)


# Faults.


def cut_link(hosts, number):
    """Break a host's connection. Neither side knows yet."""
    host = hosts[number]
    if not host.is_wired:
        return hosts
    return _change(_change(hosts, number, is_wired=False), host.peer, is_wired=False)


def reboot(hosts, number):
    return _put(cut_link(hosts, number), number, Host(hosts[number].files))


def fail_disk(hosts, number):
    """Let DRBD drop a host's disk. A connected peer records that before a write is confirmed without it."""
    host = hosts[number]
    if not host.is_attached:
        return hosts
    hosts = _change(hosts, number, disk=Disk.FAILED, connection=min(host.connection, Connection.CONNECTED))
    if host.is_wired:
        other = hosts[host.peer]
        hosts = _change(hosts, host.peer, peer_disk=Disk.FAILED, connection=Connection.CONNECTED)
        hosts = _change(hosts, number, peer_disk=other.disk)
        if host.is_primary or other.is_primary:
            hosts = _diverge(hosts, host.peer)
    for one, changed in enumerate(hosts):
        if changed.is_primary and Disk.UP_TO_DATE not in (changed.disk, changed.peer_disk):
            hosts = _change(hosts, one, is_frozen=True)
    return hosts


def has_missed_end_of_resync(hosts, number):
    """Return True if a primary's link broke after its peer had finished a resynchronization, and before the primary had.

    If its disk failed now, DRBD would reconnect it, and serve the peer's older data.
    """
    host = hosts[number]
    if host.is_wired or host.peer is None or not host.is_primary or not host.files.changed_since:
        return False
    peer = hosts[host.peer].files
    return peer is not None and peer.is_consistent and peer.generation == host.files.generation


def fail_disk_unheard(hosts, number):
    """Let a write fail on the primary's disk and be confirmed, and break the link before the peer learns why."""
    hosts = write(_change(hosts, number, disk=Disk.FAILED), number)
    return cut_link(hosts, number)


def reset_to_snapshot(hosts, number):
    """Reboot a host with older data of the same generation."""
    return _change_files(reboot(hosts, number), number, has_all=False, was_reset=True)


# Bookkeeping.


def renumber_generations(hosts):
    """Number the generations in their order of appearance. Only their equality matters, so equal states then compare equal."""
    numbers = {NO_GENERATION: NO_GENERATION, BLANK: BLANK}
    for number, host in enumerate(hosts):
        if (files := host.files) is None:
            continue
        generation = numbers.setdefault(files.generation, len(numbers))
        since = numbers.setdefault(files.changed_since, len(numbers))
        if (generation, since) != (files.generation, files.changed_since):
            hosts = _change_files(hosts, number, generation=generation, changed_since=since)
    return hosts


def _unused_generation(hosts):
    return 1 + max(max(host.files.generation, host.files.changed_since) if host.files else 0 for host in hosts)


def _without(hosts, number):
    return hosts[:number] + hosts[number + 1 :]


def _put(hosts, number, host):
    return (*hosts[:number], host, *hosts[number + 1 :])


def _change(hosts, number, **changes):
    return _put(hosts, number, hosts[number]._replace(**changes))


def _change_files(hosts, number, **changes):
    return _change(hosts, number, files=hosts[number].files._replace(**changes))
