"""Reconciler for the overlay networks of a node's tasks.

The desired state has two parts: each task's interfaces, from `attach` to `detach`, and the networks that managers send. A
thread compares both with the kernel after every change and every few seconds. It restores and counts what was deleted by hand,
and removes what a killed daemon left behind.
"""

from __future__ import annotations

import asyncio
import logging
import math
import threading
import time
from collections import Counter, deque
from collections.abc import Callable, Iterable, Mapping
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from stackd.base.errors import Retry, TaskFault
from stackd.base.ids import NetworkId, TaskId
from stackd.net.desired_state import (
    DesiredNetworks,
    NetworkMember,
    NetworkObservation,
    NodeNetworks,
    merge_update,
)
from stackd.net.kernel.host_interfaces import DEFAULT_MTU, HostInterfaces
from stackd.net.kernel.link_cache import LinkCache
from stackd.net.kernel.nftables import NftFailed
from stackd.net.kernel.programs import find_program
from stackd.net.overlay import isolation
from stackd.net.overlay.apply import OverlayKernel, remove_orphans
from stackd.net.overlay.balancer import LoadBalancer
from stackd.net.overlay.encryption import NodeEncryption
from stackd.net.overlay.endpoint import GATEWAY_INTERFACE, OverlayEndpoint
from stackd.net.overlay.host_filter import HostFilter
from stackd.net.overlay.local_status import EffectiveNetworks
from stackd.net.overlay.member import OverlayMember
from stackd.net.overlay.peers import VxlanPeers
from stackd.net.overlay.plan import (
    AddTunnel,
    BridgeState,
    ObservedState,
    Operation,
    RemoveNetwork,
    RemovePort,
    Veth,
    additions,
    describe_drift,
    network_of,
    plan,
)
from stackd.net.overlay.state_file import NetworkStateFile
from stackd.util.reconciler import ReconcilerThread

log = logging.getLogger(__name__)

CHECK_INTERVAL_SECONDS = 2.0
"""Interval at which the overlay networks in the kernel are compared with their desired state and repaired."""

CHECK_PAUSE_RATIO = 100
"""Minimum ratio of the pause after a check of the overlay networks to the CPU time that the check used, which limits checks to
1 % of a core. Time spent waiting, mostly for a core on a busy host, doesn't count.
"""

_AllowedPeers = Mapping[TaskId, tuple[str, ...]]


class OverlayReconciler:
    """Keeps one daemon's overlay networks in the kernel in their desired state. `owner` is the daemon's data directory.
    Thread-safe.
    """

    def __init__(
        self,
        owner: Path,
        on_change: Callable[[DesiredNetworks], None] = lambda _known: None,
        repair_others: Callable[[], Iterable[str]] = tuple,
    ) -> None:
        """Create the reconciler for the overlay networks of the daemon with the data directory `owner`.

        `on_change` receives the networks with their services and tasks after each change. `repair_others` is called with each
        periodic check of the kernel, to repair other network settings, and returns descriptions of its repairs.
        """
        self.repairs = 0
        """Number of times that a change made by another program to this node's networks has been undone."""
        self._kernel = OverlayKernel(owner)
        self._vxlan = VxlanPeers(self._kernel)
        self._encryption = NodeEncryption(owner)
        self._filter = HostFilter(self._kernel.directory, self._encryption.wireguard.device)
        self._file = NetworkStateFile(owner)
        self._on_change = on_change
        self._repair_others = repair_others
        self._lock = threading.RLock()
        self._serving_changes: deque[tuple[TaskId, bool]] = deque()
        self._members: dict[TaskId, OverlayMember] = {}
        self._tasks_by_network: Counter[NetworkId] = Counter()
        self._endpoints: dict[str, OverlayEndpoint] = {}
        self.desired: DesiredNetworks = {}
        """Other threads may read it: an update replaces it, and never changes it in place."""
        self._effective = EffectiveNetworks()
        self._balancer = LoadBalancer()
        self._next_check_at = 0.0
        self._host_mtu = 0
        self._current_host_mtu = LinkCache(lambda: HostInterfaces.read().mtu)
        self._thread = ReconcilerThread[NodeNetworks]("networks", self._reconcile, self._idle)

    @property
    def key_features(self) -> tuple[str, ...]:
        """Return the strings that this node adds to its reported feature list to tell managers its WireGuard public keys. There
        are none if it can't encrypt.
        """
        return self._encryption.wireguard.features

    @property
    def stage_features(self) -> tuple[str, ...]:
        """Return the strings that tell managers how far this node is in encrypting all traffic."""
        return self._encryption.features

    @property
    def has_tunnels(self) -> bool:
        """Return True if the host supports VXLAN, so that networks can span nodes."""
        return self._kernel.has_tunnels

    def open(self, members: Iterable[tuple[OverlayMember, str]]) -> None:
        """Start managing the overlay networks: take over the running tasks (each with its namespace path), load the desired
        state from disk, remove leftovers of earlier daemons and start the background thread.

        Raises OSError or NftFailed if this host doesn't support overlay networks.
        """
        with self._lock:
            self._kernel.check_support()
            if self._kernel.has_tunnels:
                self._encryption.open()
            self.desired = self._file.read()
            self._vxlan.set_desired(self.desired, self._encryption.desired)
            self._filter.set_networks(self.desired, self._encryption.desired.stage)
            for member, namespace in members:
                self._set_member(member)
                if member.veths or member.isolation:
                    self._open_endpoint(member, namespace)
            self._update_backends()
            self._restore_rules()
            remove_orphans()
            self._filter.remove_orphans()
            self._filter.load()
            self._check_drift(count_repairs=False)
            self._update_mtu()
        self._next_check_at = time.monotonic() + CHECK_INTERVAL_SECONDS
        self._thread.start()

    @property
    def may_gain_tunnels(self) -> bool:
        """Return True if VXLAN is not in use yet, or if WireGuard is installed but not in use, so that another attempt to
        enable them may succeed.
        """
        return not self._kernel.has_tunnels or (not self._encryption.wireguard.key and find_program("wg") is not None)

    def retry_tunnels(self) -> None:
        """Start using VXLAN and WireGuard if they have become available on the host since the last attempt."""
        with self._lock, suppress(OSError, NftFailed):
            if not self._kernel.has_tunnels:
                self._kernel.check_support()
            if self._kernel.has_tunnels:
                self._encryption.open()

    def close(self) -> None:
        """Stop the reconciler and leave the kernel state unchanged."""
        self._thread.close()
        with self._lock:
            self._balancer.close()
            for endpoint in self._endpoints.values():
                endpoint.close()
            self._endpoints.clear()
            self._kernel.close()
            self._filter.close()
            self._current_host_mtu.close()

    def submit(self, message: NodeNetworks) -> None:
        """Queue a network update from a manager, without blocking."""
        self._thread.submit(message)

    def has_serving_sibling(self, task_id: TaskId) -> bool:
        """Return True if another task of the same service accepts connections, on any node."""
        with self._lock:
            self._merge_updates()
            serving = {id for id, member in self._members.items() if member.serves}
            return any(one.balanced if one.host else one.task_id in serving for one in self._siblings(task_id))

    def barrier(self) -> Future[None]:
        """Return a future that completes when all overlay network updates received from managers so far have been applied to
        the kernel, or have failed. For the removal of local tasks that still serve, see `wait_for_batch`.
        """
        return self._thread.barrier()

    async def wait_for_batch(self) -> None:
        """Wait until the local tasks that managers have taken out of load balancing have left the rules of crowded networks."""
        if self._balancer.may_batch:
            await asyncio.wrap_future(self.barrier())
            if (due_at := self._balancer.batch_due_at) < math.inf:
                await asyncio.sleep(due_at - time.monotonic())
                await asyncio.wrap_future(self.barrier())

    def attach(self, member: OverlayMember, namespace: str) -> None:
        """Connect a task to its overlay networks, and load the rules with which it reaches the virtual IPs of services. Raises
        TaskFault.

        A task that is already attached may change networks; the interfaces that it keeps aren't touched.
        """
        with self._lock:
            previous = self._members.get(member.id)
            self._set_member(member)
            self._merge_updates()
            if not (member.veths or member.isolation):
                return
            try:
                self._open_endpoint(member, namespace)
                self._filter.load()
                if self._host_mtu < DEFAULT_MTU:
                    self._follow_host_mtu([member])
                if previous is None:
                    self._connect(member)
                else:
                    self._apply_differences()
                self._vxlan.sync(self._used())
                self._update_backends()
                self._load_rules(member, self._allowed_peers())
                self._update_isolation()
            except (OSError, NftFailed) as error:
                self.detach(member.id)
                reason = error.message if isinstance(error, NftFailed) else error.strerror or str(error)
                raise TaskFault("net.attach", f"cannot attach the task to its networks: {reason}", retry=Retry.LATER) from error

    def set_networks(self, member: OverlayMember, namespace: str) -> None:
        """Connect a network namespace to exactly the overlay networks listed in `member.veths`, without touching the
        connections that stay the same. Raises OSError.
        """
        with self._lock:
            self._merge_updates()
            if not member.veths:
                self.detach(member.id)
                return
            self._set_member(member)
            if member.name not in self._endpoints:
                self._endpoints[member.name] = OverlayEndpoint(namespace)
            self._apply_differences()
            self._vxlan.sync(self._used())

    def set_serving(self, task_id: TaskId, *, serves: bool) -> None:
        """Add a local task to, or remove it from, the backends of its service's virtual IPs on this node. The change is in
        effect when this returns.

        The caller that gets the lock applies the changes of all waiting callers at once.
        """
        self._serving_changes.append((task_id, serves))
        with self._lock:
            has_changed = False
            while self._serving_changes:
                has_changed |= self._record_serving(*self._serving_changes.popleft())
            if has_changed:
                self._update_backends()

    def _record_serving(self, task_id: TaskId, serves: bool) -> bool:
        """Record whether a local task should receive new connections. Return True if the load balancer rules need an update."""
        member = self._members.get(task_id)
        if member is None:
            return False
        if not member.is_alive():
            self.detach(task_id)
        elif member.serves != serves:
            self._set_member(replace(member, serves=serves))
        else:
            return False
        return True

    def serving_siblings(self, task_id: TaskId) -> list[TaskId]:
        """Return the other local tasks of this task's service that accept connections, oldest first, including those that
        managers have marked for shutdown but not yet told to stop.
        """
        with self._lock:
            siblings = {one.task_id for one in self._siblings(task_id)}
            return [id for id, member in self._members.items() if member.serves and id in siblings]

    def _siblings(self, task_id: TaskId) -> list[NetworkMember]:
        """Return the other tasks of this task's service, on all nodes."""
        groups = (service.members for network in self.desired.values() for service in network.services)
        own = next((group for group in groups if any(one.task_id == task_id for one in group)), ())
        return [one for one in own if one.task_id != task_id]

    def detach(self, task_id: TaskId) -> None:
        """Clean up the overlay networks after a task has stopped and its interfaces are gone: close the handle on its network
        namespace, and remove the networks that no local task uses any more.
        """
        with self._lock:
            member = self._remove_member(task_id)
            if member is None:
                return
            self._close_endpoint(member.name)
            self._update_isolation(has_changed=bool(member.isolation and member.isolation.unaddressed))
            self._filter.remove_container(member.name)
            self._filter.load()
            used = self._used()
            for veth in member.veths:
                if veth.network not in used:
                    self._try_apply(RemoveNetwork(veth.network))
            self._vxlan.sync(used)
            if self._encryption.desired.peers:
                self._sync_wireguard()

    def release(self, task_id: TaskId) -> None:
        """Detach a running container from all its networks, and remove our interfaces and rules from it."""
        with self._lock:
            if member := self._members.get(task_id):
                for veth in member.veths:
                    self._try_apply(RemovePort(veth.network, veth.endpoint))
                self._balancer.remove(member.name, clear=True)
            self.detach(task_id)

    def differences(self) -> list[Operation]:
        """Compare the overlay bridges, interfaces and VXLAN devices in the kernel with the desired ones, and return the
        operations that would make them match. The list is usually empty.
        """
        with self._lock:
            return plan(self._veths(), self._kernel.observe(self._endpoints), self._vxlan.wanted(self._used()))

    def observations(self) -> tuple[NetworkObservation, ...]:
        """Return a report on each overlay network that has tasks on this node: the backends of its virtual IPs, and any faults
        found in the kernel.
        """
        with self._lock:
            self._update_backends()
            used, names = self._used(), {member.name: str(member.id) for member in self._members.values()}
            faults = [(network_of(step), describe_drift(step, names)) for step in self.differences()]
            faults += [(id, text) for id in used for text in self._vxlan.faults([id])]
            repaired = self._repair_rules()
            for member in self._members.values():
                if member.name in repaired:
                    text = f"the load balancer rules of task {member.id} were changed externally"
                    faults += [(veth.network, text) for veth in member.veths]
            return tuple(
                NetworkObservation(
                    network=id,
                    leads=tuple(sorted(self._effective.backends.get(id, {}).items())),
                    faults=tuple(text for where, text in faults if where == id),
                )
                for id in sorted(used)
            )

    def _used(self) -> set[NetworkId]:
        """Return the networks that have local tasks."""
        return set(self._tasks_by_network)

    def _veths(self) -> list[Veth]:
        return [veth for member in self._members.values() if member.name in self._endpoints for veth in member.veths]

    def _set_member(self, member: OverlayMember) -> None:
        if previous := self._members.get(member.id):
            self._tasks_by_network -= Counter(veth.network for veth in previous.veths)
        self._tasks_by_network.update(veth.network for veth in member.veths)
        self._members[member.id] = member
        self._effective.set_status(member.id, member.status)

    def _remove_member(self, task_id: TaskId) -> OverlayMember | None:
        """Forget a local task, and return its network settings if it was known."""
        if member := self._members.pop(task_id, None):
            self._tasks_by_network -= Counter(veth.network for veth in member.veths)
            self._effective.set_status(task_id, None)
        return member

    def _close_endpoint(self, name: str) -> None:
        self._balancer.remove(name)
        if endpoint := self._endpoints.pop(name, None):
            endpoint.close()

    def _open_endpoint(self, member: OverlayMember, namespace: str) -> None:
        self._close_endpoint(member.name)
        try:
            self._endpoints[member.name] = OverlayEndpoint(namespace)
            if member.isolation and member.isolation.gateway:
                self._filter.add_container(member.name, namespace, member.isolation.gateway)
        except FileNotFoundError:
            log.info("cannot find the task's network namespace: task=%s", member.id)

    def _connect(self, member: OverlayMember) -> None:
        """Create a new task's overlay interfaces, assuming that the networks' bridges are as they were last seen. Only if that
        fails, read the kernel's state and try again.
        """
        present = {veth.network: BridgeState(is_up=self._kernel.has(veth.network)) for veth in member.veths}
        try:
            self._add(member, ObservedState(present, {}))
        except OSError:
            self._add(member, self._kernel.observe({}))

    def _add(self, member: OverlayMember, found: ObservedState) -> None:
        for step in additions(member.veths, found):
            self._kernel.apply(step, self._endpoints)

    def _apply_differences(self) -> None:
        """Immediately apply all operations that bring the kernel's overlay interfaces to the desired state."""
        for operation in self.differences():
            self._kernel.apply(operation, self._endpoints)

    # Reconciler thread

    def _reconcile(self, is_requested: bool) -> None:
        """Apply pending network updates from managers. When the periodic check of the kernel for external changes is due, run
        it too, so that frequent updates can't postpone it.
        """
        began, cpu_began = time.monotonic(), time.thread_time()
        is_check_due = began >= self._next_check_at
        try:
            with self._lock:
                if began >= self._encryption.wireguard.retry_at:
                    self._encryption.retry_handshakes()
                if is_requested:
                    self._merge_updates()
                    self._vxlan.sync(self._used())
                    self._update_backends()
                self._balancer.apply_due_batch()
                if is_check_due:
                    self._check_drift(count_repairs=not is_requested)
                if (is_requested or is_check_due) and self._filter.is_loaded:
                    self._encryption.confirm_stage()
        finally:
            if is_check_due:
                self._next_check_at = time.monotonic() + max(
                    CHECK_INTERVAL_SECONDS, CHECK_PAUSE_RATIO * (time.thread_time() - cpu_began)
                )

    def _idle(self) -> float:
        """Save the desired overlay networks to disk, and return the seconds until the next check of the kernel, WireGuard
        handshake retry or batch of rule changes.
        """
        self._file.save(self.desired)
        return max(
            0.0, min(self._next_check_at, self._encryption.wireguard.retry_at, self._balancer.batch_due_at) - time.monotonic()
        )

    def _check_drift(self, *, count_repairs: bool = True) -> None:
        """Compare the overlay networks in the kernel (interfaces, tunnels and nftables rules) with their desired state, and
        repair any difference.
        """
        for member in [one for one in self._members.values() if not one.is_alive()]:
            self.detach(member.id)
        for operation in self.differences():
            was_there = not isinstance(operation, RemoveNetwork | RemovePort)
            if isinstance(operation, AddTunnel):
                was_there = self._vxlan.reset(operation.network)
            elif not self._try_apply(operation):
                continue
            if count_repairs and was_there:
                self._count_repair(describe_drift(operation))
        for repair in (*self._filter.repair(), *self._vxlan.repair()):
            self._count_repair(repair)
        self._sync_wireguard(repairs=True)
        self._vxlan.sync(self._used())
        if self._vxlan.measure_mtu():
            self._update_mtu()
        if (mtu := self._current_host_mtu.get()) != self._host_mtu:
            self._host_mtu = mtu
            self._follow_host_mtu(self._members.values())
        for what in self._repair_others():
            self._count_repair(what)
        self._update_backends()
        self._repair_rules()

    def _repair_rules(self) -> list[str]:
        """Restore the tasks' load balancer rules that another program has changed, and return the names of those tasks."""
        names = self._balancer.repair()
        for name in names:
            self._count_repair(f"load balancer rules of {name}")
        return names

    def _count_repair(self, what: str) -> None:
        self.repairs += 1
        log.warning("repaired an external change to the network: what=%s", what)

    def _try_apply(self, operation: Operation) -> bool:
        """Make one change to the overlay networks in the kernel and return True on success. A failure is logged, and the next
        periodic check retries.
        """
        try:
            self._kernel.apply(operation, self._endpoints)
        except OSError as error:
            log.warning("failed to apply a network operation: operation=%s error=%s", operation, error)
            return False
        return True

    # Updates from managers

    def _merge_updates(self) -> None:
        before = (self.desired, self._encryption.desired)
        for message in self._thread.drain():
            self.desired = merge_update(self.desired, message)
            self._encryption.merge(message)
        self._sync_wireguard()
        if (self.desired, self._encryption.desired) != before:
            self._vxlan.set_desired(self.desired, self._encryption.desired)
            self._filter.set_networks(self.desired, self._encryption.desired.stage)
            self._filter.load()
            if self._vxlan.measure_mtu():
                self._update_mtu()

    def _update_mtu(self) -> None:
        """Update the MTU of all networks in use after the path MTU between hosts has changed."""
        veths = self._veths()
        for network in self._used():
            try:
                self._kernel.update_mtu(network, self._endpoints, veths)
            except OSError as error:
                log.warning("failed to set the MTU of a network: network=%s error=%s", network, error)

    def _follow_host_mtu(self, members: Iterable[OverlayMember]) -> None:
        """Give the outbound interface of these tasks the host's MTU. A container's is only lowered, since its Docker bridge has
        an MTU of its own.
        """
        for member in members:
            if member.isolation and (endpoint := self._endpoints.get(member.name)):
                try:
                    endpoint.follow_host_mtu(self._host_mtu, may_raise=not member.isolation.gateway)
                except OSError as error:
                    log.warning("failed to set the MTU of a task: task=%s error=%s", member.id, error)

    def _sync_wireguard(self, *, repairs: bool = False) -> None:
        has_encrypted_network = any(id in self.desired and self.desired[id].encrypted for id in self._used())
        self._encryption.sync(has_encrypted_network=has_encrypted_network, repairs=repairs)

    # The rules in the tasks' namespaces

    def _update_backends(self) -> None:
        """Pass changes of the services and of the local tasks' health on to DNS and load balancing."""
        if self._effective.refresh(self.desired):
            self._on_change(self._effective.networks)
            self._balancer.set_backends(self._effective.backends, self._effective.waiting, self._effective.retiring)

    def _load_rules(self, member: OverlayMember, allowed: _AllowedPeers) -> None:
        """Load a task's load balancer rules and isolation filter. Raises OSError or NftFailed."""
        if member.uses_vips and (endpoint := self._endpoints.get(member.name)):
            networks = [veth.network for veth in member.veths]
            self._balancer.add(member.name, endpoint.path, networks, _isolation_chain(member, allowed))

    def _restore_rules(self) -> None:
        """Load the rules of the tasks that an earlier daemon has started."""
        allowed = self._allowed_peers()
        for member in self._members.values():
            try:
                self._load_rules(member, allowed)
            except (OSError, NftFailed) as error:
                log.warning("failed to load the load balancer rules: task=%s error=%s", member.id, error)

    def _allowed_peers(self) -> _AllowedPeers:
        return isolation.allowed_peers({one.id: one.isolation for one in self._members.values() if one.isolation})

    def _update_isolation(self, *, has_changed: bool = False) -> None:
        """Update the tasks' isolation filters. They depend on other tasks only while some task has no address on a network."""
        if has_changed or any(one.isolation and one.isolation.unaddressed for one in self._members.values()):
            allowed = self._allowed_peers()
            self._balancer.set_isolation({one.name: _isolation_chain(one, allowed) for one in self._members.values()})


def _isolation_chain(member: OverlayMember, allowed: _AllowedPeers) -> str:
    return isolation.render_chain(member.isolation, GATEWAY_INTERFACE, allowed[member.id]) if member.isolation else ""
