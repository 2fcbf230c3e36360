"""Random fault injection for the Raft simulation.

Each kind of fault is a method. `counts` records how often each occurred, so that a test can check that all are exercised.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from itertools import combinations, permutations

from stackd.raft.node import Node, Ticket
from tests.simulation.raft.cluster import NEWEST_LEVEL, Cluster, address
from tests.simulation.raft.host import Host
from tests.simulation.raft.network import Conditions

MEAN_SECONDS = 0.5
"""Mean interval between faults."""

MAX_HOSTS = 8


class FaultInjector:
    """Injects random faults into a cluster from construction until `heal` is called."""

    def __init__(self, cluster: Cluster, favourite: str = "") -> None:
        """Start injecting faults. The kind named by `favourite` occurs more often than any other."""
        self.counts: Counter[str] = Counter()
        self._cluster = cluster
        self._random = cluster.time.random("faults")
        self._is_active = True
        kinds: list[tuple[int, Callable[[], None]]] = [
            (4, self.network_heals),
            (3, self.one_is_cut_off),
            (6, self.leader_is_cut_off),
            (2, self.network_splits),
            (3, self.one_direction_fails),
            (2, self.a_bridge_remains),
            (2, self.network_is_slow),
            (2, self.streams_are_reset),
            (1, self.queues_are_short),
            (3, self.process_is_killed),
            (3, self.leader_is_killed),
            (2, self.power_fails),
            (3, self.voter_is_killed),
            (4, self.crash_while_writing),
            (1, self.power_fails_everywhere),
            (2, self.disk_is_slow),
            (2, self.disk_is_full),
            (2, self.disk_has_errors),
            (3, self.process_stands_still),
            (2, self.clock_runs_wrong),
            (1, self.snapshots_are_large),
            (3, self.leadership_is_transferred),
            (2, self.member_is_added),
            (2, self.member_is_removed),
            (1, self.many_are_removed),
            (2, self.software_is_upgraded),
            (1, self.software_is_taken_back),
            (2, self.key_is_rotated),
            (1, self.quorum_is_lost),
        ]
        self.kinds = {kind.__name__: kind for _, kind in kinds}
        self._weights = [weight for weight, _ in kinds]
        # Bias each seed toward a few kinds of fault: diverse runs find more bugs than a uniform mix.
        self._favourites = [favourite, favourite] if favourite else []
        self._favourites += self._random.sample(sorted(self.kinds), 6)
        self._schedule_next()

    def heal(self) -> None:
        """Stop injecting faults, and repair the network, disks and software versions."""
        self._is_active = False
        cluster = self._cluster
        cluster.log_event("-- all is healed")
        cluster.network.conditions = Conditions()
        cluster.network.block(set())
        for host in cluster.hosts.values():
            host.repair_disk()
            host.down_until = 0.0
            if host.is_from_old_epoch:
                cluster.retire(host)  # a host from before a recovery is finally stopped and wiped
            elif host.feature_level < NEWEST_LEVEL:
                cluster.set_software(host, NEWEST_LEVEL)

    def _schedule_next(self, at_least: float = 0.0) -> None:
        self._cluster.time.after(at_least + self._random.expovariate(1 / MEAN_SECONDS), self._inject)

    def _inject(self) -> None:
        if not self._is_active:
            return
        if self._random.random() < 0.6:
            name = self._random.choice(self._favourites)
        else:
            name = self._random.choices(list(self.kinds), self._weights)[0]
        self.kinds[name]()
        # Leave time for a deposed leader and its successor to coexist.
        self._schedule_next(1.0 if name == self.leader_is_cut_off.__name__ else 0.0)

    def _record(self, kind: str, details: str = "") -> None:
        self.counts[kind] += 1
        self._cluster.log_event(f"-- {kind.replace('_', ' ')} {details}")

    def _sample[T](self, choices: list[T], most: int) -> list[T]:
        """Return a random sample of between 1 and `most` items, or [] if there are no choices."""
        return self._random.sample(choices, min(len(choices), self._random.randint(1, max(1, most))))

    def _any_host(self) -> Host:
        return self._random.choice(list(self._cluster.hosts.values()))

    def _names(self) -> list[str]:
        return list(self._cluster.hosts)

    def _down_seconds(self) -> float:
        return self._random.choice([0.05, 0.3, 2.0])

    # -- Network faults

    def network_heals(self) -> None:
        self._record("network_heals")
        self._cluster.network.conditions = Conditions()
        self._cluster.network.block(set())

    def one_is_cut_off(self) -> None:
        one = self._random.choice(self._names())
        self._record("one_is_cut_off", one)
        self._lose_between({one}, set(self._names()) - {one})

    def leader_is_cut_off(self) -> None:
        """Partition the leader, alone or with a minority, so that the majority can elect a new leader without its knowledge."""
        if leader := self._cluster.leader():
            others = [name for name in self._names() if name != leader.name]
            kept = self._random.sample(others, self._random.randint(0, max(0, len(others) - 1) // 2))
            self._record("leader_is_cut_off", f"{leader.name} with {kept}")
            self._lose_between({leader.name, *kept}, set(others) - set(kept))

    def network_splits(self) -> None:
        names = self._names()
        part = set(self._sample(names, len(names) - 1))
        self._record("network_splits", f"{sorted(part)} | {sorted(set(names) - part)}")
        self._lose_between(part, set(names) - part)

    def one_direction_fails(self) -> None:
        pairs = list(permutations(self._names(), 2))
        lost = self._sample(pairs, len(pairs) // 3)
        self._record("one_direction_fails", ", ".join(f"{sender}>{receiver}" for sender, receiver in lost))
        self._cluster.network.block(set(lost))

    def a_bridge_remains(self) -> None:
        """Cut the links between some pairs of hosts, creating a partial partition."""
        pairs = list(combinations(self._names(), 2))
        lost = self._sample(pairs, len(pairs) - len(self._names()) + 1)
        self._record("a_bridge_remains", str(lost))
        self._cluster.network.block({pair for one, other in lost for pair in ((one, other), (other, one))})

    def _lose_between(self, one: set[str], other: set[str]) -> None:
        self._cluster.network.block({pair for a in one for b in other for pair in ((a, b), (b, a))})

    def network_is_slow(self) -> None:
        seconds = self._random.choice([0.03, 0.1, 0.5])
        self._record("network_is_slow", f"up to {seconds} s")
        self._cluster.network.conditions.slowest_seconds = seconds
        self._cluster.network.conditions.bytes_per_second = self._random.choice([50e6, 200e3])

    def streams_are_reset(self) -> None:
        pairs = list(combinations(self._names(), 2))
        self._record("streams_are_reset")
        for one, other in self._sample(pairs, len(pairs)):
            self._cluster.network.reset(one, other)

    def queues_are_short(self) -> None:
        self._record("queues_are_short")
        self._cluster.network.conditions.queue_bytes = self._random.choice([2_000, 30_000])

    # -- Process and machine faults

    def process_is_killed(self) -> None:
        host = self._any_host()
        self._record("process_is_killed", host.name)
        self._cluster.crash(host, silently=False, down_seconds=self._down_seconds())

    def leader_is_killed(self) -> None:
        if host := self._cluster.leader():
            self._record("leader_is_killed", host.name)
            self._cluster.crash(host, silently=self._random.random() < 0.5, down_seconds=self._down_seconds())

    def power_fails(self) -> None:
        host = self._any_host()
        self._record("power_fails", host.name)
        self._cluster.crash(host, silently=True, down_seconds=self._down_seconds())

    def power_fails_everywhere(self) -> None:
        self._record("power_fails_everywhere")
        for host in self._cluster.hosts.values():
            self._cluster.crash(host, silently=True, down_seconds=self._down_seconds())

    def crash_while_writing(self) -> None:
        """Crash one or more hosts during their next few disk operations, while a batch is being replicated."""
        hosts = list(self._cluster.hosts.values())
        for host in self._sample(hosts, len(hosts)):
            self._record("crash_while_writing", host.name)
            host.disk_faults.operations_until_crash = self._random.randrange(6)

    def voter_is_killed(self) -> None:
        """Arrange two candidates in one term, and restart a voter between their vote requests."""
        leader = self._cluster.leader()
        if leader is None or len(self._cluster.hosts) < 5:
            return
        self._record("voter_is_killed")
        self._cluster.crash(leader, silently=True, down_seconds=2.0)
        self._cluster.after_next_vote(lambda host: self._cluster.crash(host, silently=True, down_seconds=0.0))
        candidates = self._random.sample([host for host in self._cluster.hosts.values() if host is not leader], 2)
        candidates[0].disk_faults.sync_seconds = 0.15
        self._cluster.time.after(3.0, candidates[0].repair_disk)
        for host in candidates:
            host.pause(1.2)  # the others lack a quorum without these two, which then wake up together

    def process_stands_still(self) -> None:
        host, seconds = self._any_host(), self._random.choice([0.1, 0.5, 2.0])
        self._record("process_stands_still", f"{host.name} {seconds} s")
        host.pause(seconds)

    def clock_runs_wrong(self) -> None:
        host = self._any_host()
        host.clock_rate = self._random.uniform(0.97, 1.03)
        self._record("clock_runs_wrong", f"{host.name} x{host.clock_rate:.3f}")

    def snapshots_are_large(self) -> None:
        """Pad snapshots so that they take time to write and need several chunks to send."""
        self._record("snapshots_are_large")
        for host in self._cluster.hosts.values():
            host.snapshot_padding_bytes = self._random.choice([0, 300_000, 3_000_000])

    # -- Disk faults

    def disk_is_slow(self) -> None:
        host = self._any_host()
        host.disk_faults.sync_seconds = self._random.choice([0.01, 0.05, 0.3])
        self._record("disk_is_slow", f"{host.name} {host.disk_faults.sync_seconds} s")
        self._cluster.time.after(2.0, host.repair_disk)

    def disk_is_full(self) -> None:
        host = self._any_host()
        self._record("disk_is_full", host.name)
        host.fill_disk(self._random.randrange(3_000))
        self._cluster.time.after(self._random.uniform(0.2, 2.0), host.repair_disk)

    def disk_has_errors(self) -> None:
        host = self._any_host()
        self._record("disk_has_errors", host.name)
        host.disk_faults.error_chance = self._random.choice([0.02, 0.5])
        self._cluster.time.after(self._random.uniform(0.2, 1.0), host.repair_disk)

    # -- Membership and leadership changes

    def leadership_is_transferred(self) -> None:
        if host := self._cluster.leader():
            to = self._random.choice(["", *self._names()])
            self._record("leadership_is_transferred", f"{host.name} to {to or 'anyone'}")
            self._submit(host, lambda node: node.transfer_leadership(to))

    def member_is_added(self) -> None:
        """Add a new member. The cluster's supervisor starts its host once it is in the membership."""
        if (leader := self._cluster.leader()) and self._present() < MAX_HOSTS:
            name = self._cluster.next_name()
            self._record("member_is_added", name)
            self._submit(leader, lambda node: node.add(name, address(name)))

    def member_is_removed(self) -> None:
        if leader := self._cluster.leader():
            name = self._random.choice(self._names())
            self._record("member_is_removed", name)
            self._submit(leader, lambda node: node.remove(name))

    def many_are_removed(self) -> None:
        """Request several member removals at once, as an operator might after an outage."""
        if leader := self._cluster.leader():
            names = [name for name in self._names() if name != leader.name]
            self._record("many_are_removed")
            if self._random.random() < 0.7:
                self.leader_is_cut_off()
            for name in self._sample(names, len(names)):
                self._submit(leader, lambda node, name=name: node.remove(name))

    # -- Upgrades, key rotation and quorum loss

    def software_is_upgraded(self) -> None:
        """Upgrade some or all hosts to the newest feature level."""
        hosts = list(self._cluster.hosts.values())
        for host in self._sample(hosts, len(hosts)):
            self._record("software_is_upgraded", host.name)
            self._cluster.set_software(host, NEWEST_LEVEL)

    def software_is_taken_back(self) -> None:
        """Downgrade a host temporarily. If the cluster is already at the newer level, the host must not participate."""
        host = self._any_host()
        self._record("software_is_taken_back", host.name)
        self._cluster.set_software(host, NEWEST_LEVEL - 1)
        self._cluster.time.after(self._random.uniform(0.5, 3.0), lambda: self._cluster.set_software(host, NEWEST_LEVEL))

    def key_is_rotated(self) -> None:
        """Rotate a host's log key, either while it runs or across a restart."""
        host = self._any_host()
        self._record("key_is_rotated", host.name)
        if self._random.random() < 0.3:
            self._cluster.crash(host, silently=self._random.random() < 0.5, down_seconds=self._down_seconds())
        host.rotate_key()

    def quorum_is_lost(self) -> None:
        """Lose the quorum permanently, recover on one host, then add new hosts or former members that are unaware of the
        recovery.
        """
        self._record("quorum_is_lost")
        self._cluster.recover()
        for seconds in (0.5, 1.0, 1.5):
            add = self._random.choice([self.member_is_added, self._former_member_is_added])
            self._cluster.time.after(seconds, lambda add=add: add() if self._is_active else None)

    def _former_member_is_added(self) -> None:
        former = [host.name for host in self._cluster.hosts.values() if host.is_from_old_epoch and not host.retired]
        if former and (leader := self._cluster.leader()):
            name = self._random.choice(former)
            self._cluster.log_event(f"-- {name} is added, which hasn't heard of the recovery")
            self._submit(leader, lambda node: node.add(name, address(name)))

    def _present(self) -> int:
        return sum(not host.retired for host in self._cluster.hosts.values())

    def _submit(self, host: Host, request: Callable[[Node], Ticket]) -> None:
        def on_done(ticket: Ticket | None) -> None:
            error = "the process ended" if ticket is None else ticket.error.message if ticket.error else "done"
            self._cluster.log_event(f"   {host.name} answers: {error}")

        if host.node is not None:
            self._cluster.submit(host, request, on_done)
