"""A simulated Raft cluster: its hosts, network and invariant checks."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace
from random import Random

from stackd.base.levels import FEATURE_LEVEL, OLDEST_LEVEL
from stackd.raft.entry import Entry
from stackd.raft.frame import Kind
from stackd.raft.membership import Membership, decode_membership
from stackd.raft.message import VoteResponse, decode_message
from stackd.raft.node import Node, NodeOutput, Settings, Ticket
from tests.simulation.raft.checks import InvariantChecker, Violation
from tests.simulation.raft.clock import VirtualTime
from tests.simulation.raft.host import Host
from tests.simulation.raft.network import Network

SUPERVISE_SECONDS = 0.1
"""Interval at which the supervisor checks and restarts hosts."""

UNUSABLE = "raft.log.unusable"
"""Error code of a member whose disk failed. A restart may fix it."""

BOOT_SECONDS = 0.01

REMOVED = "raft.member.removed"
"""Error code of a member that was removed from the cluster."""

TOO_OLD = "raft.feature_level.newer"
"""Error code of a member whose software is too old for the cluster's feature level."""

NEWEST_LEVEL = FEATURE_LEVEL
"""Feature level of the newest simulated software. Some hosts temporarily run the previous level."""

TRACE_LENGTH = 60


@dataclass(slots=True)
class PendingRequest:
    """A request pending in one run of a host's process. `answer` receives the ticket, or None if the process exits."""

    life: int
    ticket: Ticket
    answer: Callable[[Ticket | None], None]


@dataclass(slots=True)
class Cluster:
    """The simulated cluster for one seed. `settings` applies to all of its nodes."""

    seed: int
    founders: int
    settings: Settings
    time: VirtualTime = field(init=False)
    network: Network = field(init=False)
    checks: InvariantChecker = field(default_factory=InvariantChecker)
    hosts: dict[str, Host] = field(default_factory=dict)
    trace: deque[str] = field(default_factory=lambda: deque(maxlen=TRACE_LENGTH))
    _waiting: dict[str, list[PendingRequest]] = field(default_factory=dict)
    _events: int = 0
    _names: int = 0
    _on_vote: Callable[[Host], None] | None = None
    _random: Random = field(init=False)

    def __post_init__(self) -> None:
        self.time = VirtualTime(self.seed)
        self._random = self.time.random("cluster")
        self.network = Network(self.time)
        self.network.watch = self._watch
        founders = [self.next_name() for _ in range(self.founders)]
        initial = Membership(epoch=0, voters=tuple((name, address(name)) for name in founders), feature_level=OLDEST_LEVEL)
        for name in founders:
            self.add_host(name, initial, self.settings.feature_level)
        self._supervise()

    def log_event(self, text: str) -> None:
        """Append a line to the trace that is printed on failure."""
        self.trace.append(f"{self.time.now:8.4f} {text}")

    def next_event(self) -> int:
        """Return the next sequence number in the global order of calls and returns."""
        self._events += 1
        return self._events

    def after_next_vote(self, then: Callable[[Host], None]) -> None:
        """Call `then` once, shortly after the next vote is sent."""
        self._on_vote = then

    def _watch(self, sender: str, receiver: str, message: bytes) -> None:
        self.checks.saw_message(self.hosts[sender], receiver, message)
        if self._on_vote is not None and isinstance(decode_message(message), VoteResponse):
            then, self._on_vote = self._on_vote, None
            self.time.after(self._random.uniform(0.0, 0.05), lambda: then(self.hosts[sender]))

    # -- Hosts

    def add_host(self, name: str, initial: Membership, feature_level: int, former_lives: int = 0) -> Host:
        """Create a host and start its process."""
        settings = replace(self.settings, feature_level=feature_level)
        host = self.hosts[name] = Host(self.time, self.network, name, settings, initial, self._observe)
        host.start_count = former_lives
        self._waiting[name] = []
        self._start(host)
        return host

    def crash(self, host: Host, *, silently: bool, down_seconds: float) -> None:
        """Kill a host's process, or cut its power if `silently` is set, and restart it after `down_seconds`."""
        host.down_until = self.time.now + down_seconds
        if host.node is not None:
            self.log_event(f"{host.name} {'loses power' if silently else 'is killed'}")
            host.end(silently=silently)
        self.time.at(host.down_until + BOOT_SECONDS, lambda: self._start_if_down(host))

    def retire(self, host: Host) -> None:
        """Shut down a host permanently."""
        host.retired = True
        if host.node is not None:
            self.log_event(f"{host.name} is lost")
            host.end(silently=True)

    def set_software(self, host: Host, feature_level: int) -> None:
        """Restart a host's process with software of another feature level."""
        if host.feature_level == feature_level:
            return
        self.log_event(f"{host.name} gets software of level {feature_level}")
        host.feature_level = feature_level
        self.crash(host, silently=False, down_seconds=0.0)

    def recover(self) -> None:
        """Simulate quorum loss and recovery: cut power to all hosts, then force one of them to be the only member.

        The survivor usually has all committed entries; any that it lacks are discarded. A minority of the other hosts restart,
        unaware of the recovery, and the rest are lost.
        """
        hosts = [host for host in self.hosts.values() if not host.retired]
        for host in hosts:
            if host.node is not None:
                host.end(silently=True)
            host.repair_disk()
        kept = {host.name: self.checks.agrees_up_to(host.history()) for host in hosts if not host.is_from_old_epoch}
        if max(kept.values()) < len(self.checks.agreed):
            raise Violation(f"no machine has entry {len(self.checks.agreed)} any more")
        whole = [name for name in sorted(kept) if kept[name] == len(self.checks.agreed)]
        one = self.hosts[self._random.choice(whole if self._random.random() < 0.5 else sorted(kept))]
        self.checks.discard_after(kept[one.name])
        others = [host for host in hosts if host is not one]
        back = self._minority_of(self._random.sample(others, len(others)))
        for host in others:
            if host in back:
                host.is_from_old_epoch = True
                self.crash(host, silently=True, down_seconds=0.0)
            else:
                self.retire(host)
        one.recover()
        self.log_event(f"{one.name} is recovered from entry {kept[one.name]}; {[host.name for host in back]} don't know")
        self.crash(one, silently=True, down_seconds=0.0)

    def _minority_of(self, hosts: list[Host]) -> list[Host]:
        """Return a subset of `hosts` that is not a quorum in any membership known to them."""
        found: list[Host] = []
        for host in hosts:
            names = {one.name for one in (*found, host)}
            if not any(membership.is_quorum(names) for one in (*found, host) for membership in _memberships_on(one)):
                found.append(host)
        return found

    def _start_if_down(self, host: Host) -> None:
        if host.node is None and not host.retired and self.time.now >= host.down_until:
            self._start(host)

    def _start(self, host: Host) -> None:
        self.log_event(f"{host.name} starts")
        if host.start() and host.node is not None:
            if not host.is_from_old_epoch:
                self.checks.saw_start(host, host.node)
        elif host.refusal is not None:
            self.log_event(f"{host.name} refuses to start: {host.refusal.message}")
            if host.refusal.code == TOO_OLD and host.feature_level < NEWEST_LEVEL:
                host.down_until = self.time.now + 1.0
            elif not host.has_bad_disk:
                raise Violation(f"{host.name} can't start from what was left to it: {host.refusal.message}")

    def hosts_with_pending_requests(self) -> list[str]:
        """Return the names of the hosts with pending requests."""
        return [name for name, waiting in self._waiting.items() if waiting]

    def _supervise(self) -> None:
        """Restart stopped hosts, as a service manager would, and run the periodic checks."""
        for host in list(self.hosts.values()):
            node = host.node
            if node is not None and node.failure is not None:
                if node.failure.code not in (REMOVED, UNUSABLE, TOO_OLD):
                    raise Violation(f"{host.name} ends: {node.failure.message}")
                host.retired = node.failure.code == REMOVED
                self.log_event(f"{host.name} stops{' for good' if host.retired else ''}: {node.failure.message}")
                host.close()
                host.down_until = self.time.now + self._random.uniform(0.1, 1.0)
            if host.node is None:
                self._complete_requests(host)
                self._start_if_down(host)
        self._start_new_members()
        self.checks.saw_running({host.name: node for host, node in self.running() if not host.is_from_old_epoch})
        self.time.after(SUPERVISE_SECONDS, self._supervise)

    def _start_new_members(self) -> None:
        """Start hosts for newly added members, using the leader's membership. Members from before a recovery are wiped."""
        leader = self.leader()
        if leader is None or leader.node is None:
            return
        for name in sorted(leader.node.membership.addresses):
            former = self.hosts.get(name)
            if former is None:
                self.add_host(name, leader.node.membership, NEWEST_LEVEL)
            elif former.retired and former.is_from_old_epoch:
                self._complete_requests(former)
                self.checks.forget(name)
                self.add_host(name, leader.node.membership, NEWEST_LEVEL, former.start_count)

    def next_name(self) -> str:
        """Return a unique name for a new host. Two hosts with one name would be the same member."""
        self._names += 1
        return f"m{self._names}"

    def running(self) -> Iterator[tuple[Host, Node]]:
        for host in self.hosts.values():
            if host.node is not None:
                yield host, host.node

    def leader(self) -> Host | None:
        """Return the running host that claims leadership with the highest epoch and term, or None."""
        leaders = [(node.membership.epoch, node.term, host.name) for host, node in self.running() if node.leads]
        return self.hosts[max(leaders)[2]] if leaders else None

    def submit(self, host: Host, request: Callable[[Node], Ticket], answer: Callable[[Ticket | None], None]) -> None:
        """Submit a request to a host. The callback receives the completed ticket, or None if the process exits first."""
        node = host.node
        assert node is not None
        asked: list[Ticket] = []
        if not host.act(lambda: asked.append(request(node))):
            self.log_event(f"{host.name} crashes")
            answer(None)
        elif asked[0].is_done:
            answer(asked[0])
        else:
            self._waiting[host.name].append(PendingRequest(host.start_count, asked[0], answer))
            host.tick_soon()

    # -- Observation

    def _observe(self, host: Host, output: NodeOutput) -> None:
        node = host.node
        assert node is not None
        if host.is_from_old_epoch:
            self._complete_requests(host)
            return
        for role in output.roles:
            self.log_event(f"{host.name} {'leads' if role.is_leader else 'follows in'} term {role.term}")
            self.checks.saw_role(host, node.membership.epoch, role)
        for item in output.items:
            if isinstance(item, Entry):
                self.checks.saw_applied(host, item)
            else:
                self.log_event(f"{host.name} installs a snapshot at {item.index}")
                self.checks.saw_installed(host, item)
        if node.leads:
            self.checks.saw_level(self.hosts, node.membership)
        self.checks.saw_commit(host, node.commit_index, undone=host.has_bad_disk)
        self._complete_requests(host)
        host.snapshot_if_due()

    def _complete_requests(self, host: Host) -> None:
        waiting = self._waiting[host.name]
        if not waiting:
            return
        self._waiting[host.name] = []
        for one in waiting:
            if one.life != host.start_count or host.node is None:
                one.answer(None)
            elif one.ticket.is_done:
                one.answer(one.ticket)
            else:
                self._waiting[host.name].append(one)


def _memberships_on(host: Host) -> list[Membership]:
    """Return every membership stored on a host's disk."""
    history = host.history()
    bodies = [entry.data for entry in history.entries if entry.kind == Kind.MEMBERS]
    return [history.membership, history.initial, *map(decode_membership, bodies)]


def address(name: str) -> str:
    return f"{name}:1"
