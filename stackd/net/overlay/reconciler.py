"""Reconciler for the overlay networks of a node's tasks.

The desired state has two parts: each task's interfaces, from `attach` to `detach`, and the networks that managers send. A
thread compares both with the kernel after every change and every few seconds. It restores and counts what was deleted by hand,
and removes what a killed daemon left behind.
"""

from __future__ import annotations

import logging
import threading
import time
from collections import deque
from collections.abc import Callable, Iterable
from concurrent.futures import Future
from dataclasses import dataclass, replace
from pathlib import Path

from stackd.base.errors import Retry, TaskFault
from stackd.base.ids import NetworkId, TaskId
from stackd.net.desired_state import Known, NetworkSight, NodeNetworks, Peer, known_after
from stackd.net.kernel.nftables import NftFailed
from stackd.net.overlay import isolation as gates
from stackd.net.overlay.apply import Kernel, remove_orphans
from stackd.net.overlay.endpoint import GATEWAY_INTERFACE, Endpoint
from stackd.net.overlay.isolation import Gate
from stackd.net.overlay.load_balancer import Balance, Presence, as_found, balance_of
from stackd.net.overlay.peers import Spans
from stackd.net.overlay.plan import (
    AddTunnel,
    Bridge,
    Found,
    Operation,
    Plug,
    RemoveNetwork,
    RemovePort,
    additions,
    in_words,
    network_of,
    plan,
)
from stackd.net.overlay.state_file import KnownFile
from stackd.net.overlay.wireguard import WireGuard
from stackd.util.reconciler import ReconcilerThread

log = logging.getLogger(__name__)

LOOK_SECONDS = 2.0
"""Interval between drift checks of the overlay networks."""

LOOK_SHARE = 50
"""Minimum ratio of the pause after a drift check to the check's CPU time, which limits checks to 2 % of a core. Time spent
waiting, mostly for a core on a busy host, doesn't count.
"""


@dataclass(frozen=True, slots=True)
class Member:
    """A local task, as the overlay reconciler sees it.

    - `name`: the name of its bridge ports.
    - `veths`: its interfaces. A task started by an earlier version has none.
    - `address`: its address on the node-local bridge.
    - `is_alive`: returns True while its network namespace exists.
    - `isolation`: its filter for the node-local bridge, or None if it needs none.
    - `hostname`: "" if managers know it.
    - `uses_vips`: it connects to the virtual IPs of services.
    """

    id: TaskId
    name: str
    plugs: tuple[Plug, ...]
    address: str
    is_alive: Callable[[], bool]
    serves: bool = False
    gate: Gate | None = None
    hostname: str = ""
    asks: bool = True


class Wiring:
    """Keeps the overlay networks of the data directory `owner` in their desired state. Thread-safe."""

    def __init__(
        self,
        owner: Path,
        changed: Callable[[Known], None] = lambda _known: None,
        mend_others: Callable[[], Iterable[str]] = tuple,
    ) -> None:
        """Create the reconciler.

        `on_change` receives the networks, as tasks see them, after each change. `repair_others` is called with each drift
        check, and returns descriptions of its own repairs.
        """
        self.mended = 0
        """Number of repairs of external changes so far."""
        self._kernel = Kernel(owner)
        self._spans = Spans(self._kernel)
        self._encryption = WireGuard(owner)
        self._peers: tuple[Peer, ...] | None = None
        self._key_round = 0
        self._file = KnownFile(owner)
        self._changed = changed
        self._mend_others = mend_others
        self._lock = threading.RLock()
        self._turns: deque[tuple[TaskId, bool]] = deque()
        self._members: dict[TaskId, Member] = {}
        self._endpoints: dict[str, Endpoint] = {}
        self._known: Known = {}
        self._found: Known = {}
        self._next_check_at = 0.0
        self._thread = ReconcilerThread[NodeNetworks]("networks", self._reconcile, self._idle)

    @property
    def key_words(self) -> tuple[str, ...]:
        """Return the feature flags that announce this host's WireGuard keys to managers, or none if it can't encrypt."""
        return self._encryption.words

    @property
    def has_tunnels(self) -> bool:
        """Return True if the host supports VXLAN, so that networks can span nodes."""
        return self._kernel.has_tunnels

    def open(self, members: Iterable[tuple[Member, str]]) -> None:
        """Adopt the running tasks (each with its namespace path), load the saved desired state, remove leftovers and start the
        thread.

        Raises OSError or NftFailed if this host doesn't support overlay networks.
        """
        with self._lock:
            self._kernel.try_out()
            if self._kernel.has_tunnels and (why := self._encryption.open()):
                log.info("encrypted networks cannot reach other nodes from this node: reason=%s", why)
            self._known = self._file.read()
            self._spans.heed(self._known)
            for member, namespace in members:
                self._members[member.id] = member
                if member.plugs or member.gate:
                    self._take_up(member, namespace)
            remove_orphans()
            self._look(counts=False)
            self._resize()
        self._next_check_at = time.monotonic() + LOOK_SECONDS
        self._thread.start()

    def close(self) -> None:
        """Stop the reconciler and leave the kernel state unchanged."""
        self._thread.close()
        with self._lock:
            for endpoint in self._endpoints.values():
                endpoint.close()
            self._endpoints.clear()
            self._kernel.close()

    def heed(self, message: NodeNetworks) -> None:
        """Queue a network update from a manager, without blocking."""
        self._thread.submit(message)

    def has_company(self, task_id: TaskId) -> bool:
        """Return True if another task of the same service accepts connections, on any node."""
        with self._lock:
            self._take_news()
            services = (service for network in self._known.values() for service in network.services)
            own = next((one for one in services if any(member.task_id == task_id for member in one.members)), None)
            others = [member for member in own.members if member.task_id != task_id] if own is not None else []
            serving = {id for id, member in self._members.items() if member.serves}
            return any(one.balanced if one.host else one.task_id in serving for one in others)

    def settled(self) -> Future[None]:
        """Return a future that completes when all updates so far have been applied to the kernel, or have failed."""
        return self._thread.barrier()

    def attach(self, member: Member, namespace: str) -> None:
        """Give a task its overlay interfaces and the rules for its virtual IPs. Raises TaskFault.

        A task that is already attached may change networks; the interfaces that it keeps aren't touched.
        """
        with self._lock:
            former = self._members.get(member.id)
            self._members[member.id] = member
            self._take_news()
            if not (member.plugs or member.gate):
                return
            try:
                self._take_up(member, namespace)
                if former is None:
                    self._connect(member)
                else:
                    self._replug()
                self._spans.tell(self._used())
                self._balance([member])
                if member.gate and member.gate.bare:
                    self._balance()  # the other tasks' isolation filters must allow this one
            except (OSError, NftFailed) as error:
                self.detach(member.id)
                said = error.message if isinstance(error, NftFailed) else error.strerror
                raise TaskFault("net.attach", f"cannot attach the task to its networks: {said}", retry=Retry.LATER) from error

    def plug(self, member: Member, namespace: str) -> None:
        """Attach a member to exactly the networks of its veths, leaving unchanged ones untouched. Raises OSError."""
        with self._lock:
            self._take_news()
            if not member.plugs:
                self.detach(member.id)
                return
            self._members[member.id] = member
            if member.name not in self._endpoints:
                self._endpoints[member.name] = Endpoint(namespace)
            self._replug()
            self._spans.tell(self._used())

    def serve(self, task_id: TaskId, *, serves: bool) -> None:
        """Add a task to, or remove it from, load balancing. The change is in effect when this returns.

        Every change updates every task's rules, so the caller that gets the lock applies the changes of all waiting callers at
        once.
        """
        self._turns.append((task_id, serves))
        with self._lock:
            has_changed = False
            while self._turns:
                has_changed |= self._take_turn(*self._turns.popleft())
            if has_changed:
                self._balance()

    def _take_turn(self, task_id: TaskId, serves: bool) -> bool:
        """Record whether a task is serving. Return True if the load balancer rules need an update."""
        member = self._members.get(task_id)
        if member is None:
            return False
        if not member.is_alive():
            self.detach(task_id)
        elif member.serves != serves:
            self._members[task_id] = replace(member, serves=serves)
        else:
            return False
        return True

    def stand_ins(self, task_id: TaskId) -> set[TaskId]:
        """Return the other local tasks that receive new connections for this task's service."""
        with self._lock:
            groups = [service.members for network in self._found.values() for service in network.services]
            own = self._members.keys() - {task_id}
        return {
            one.task_id for group in groups if any(one.task_id == task_id for one in group) for one in group if one.balanced
        } & own

    def detach(self, task_id: TaskId) -> None:
        """Forget a stopped task, whose interfaces are already gone. Release its namespace and remove the networks that are now
        unused.
        """
        with self._lock:
            member = self._members.pop(task_id, None)
            if member is None:
                return
            if endpoint := self._endpoints.pop(member.name, None):
                endpoint.close()
            used = self._used()
            for plug in member.plugs:
                if plug.network not in used:
                    self._carry_out(RemoveNetwork(plug.network))
            self._spans.tell(used)
            if self._peers:
                self._encrypt()

    def release(self, task_id: TaskId) -> None:
        """Detach a running container from all its networks, and remove our interfaces and rules from it."""
        with self._lock:
            if member := self._members.get(task_id):
                for plug in member.plugs:
                    self._carry_out(RemovePort(plug.network, plug.endpoint))
                if endpoint := self._endpoints.get(member.name):
                    endpoint.clear()
            self.detach(task_id)

    def differences(self) -> list[Operation]:
        """Return the operations that would bring the kernel to the desired state. The list is usually empty."""
        with self._lock:
            return plan(self._plugs(), self._kernel.look(self._endpoints), self._spans.wanted(self._used()))

    def sights(self) -> tuple[NetworkSight, ...]:
        """Return the observed state of each network that has local tasks."""
        with self._lock:
            self._balance()
            used, names = self._used(), {member.name: str(member.id) for member in self._members.values()}
            faults = [(network_of(step), in_words(step, names)) for step in self.differences()]
            faults += [(id, text) for id in used for text in self._spans.faults([id])]
            for member in self._members.values():
                if member.plugs and self._mend(member.name):
                    text = f"the load balancer rules of task {member.id} were changed externally"
                    faults += [(plug.network, text) for plug in member.plugs]
            leads = {id: balance_of(network) for id, network in self._found.items()}
            return tuple(
                NetworkSight(
                    network=id,
                    leads=tuple(sorted(leads.get(id, {}).items())),
                    faults=tuple(text for where, text in faults if where == id),
                )
                for id in sorted(used)
            )

    def _used(self) -> set[NetworkId]:
        """Return the networks that have local tasks."""
        return {plug.network for member in self._members.values() for plug in member.plugs}

    def _plugs(self) -> list[Plug]:
        return [plug for member in self._members.values() if member.name in self._endpoints for plug in member.plugs]

    def _take_up(self, member: Member, namespace: str) -> None:
        if former := self._endpoints.pop(member.name, None):
            former.close()
        try:
            self._endpoints[member.name] = Endpoint(namespace)
        except FileNotFoundError:
            log.info("cannot find the task's network namespace: task=%s", member.id)

    def _connect(self, member: Member) -> None:
        """Create a new task's interfaces. The kernel's state is read only if a network has changed since it was last used."""
        present = {plug.network: Bridge(is_up=self._kernel.has(plug.network)) for plug in member.plugs}
        try:
            self._add(member, Found(present, {}))
        except OSError:
            self._add(member, self._kernel.look({}))

    def _add(self, member: Member, found: Found) -> None:
        for step in additions(member.plugs, found):
            self._kernel.carry_out(step, self._endpoints)

    def _replug(self) -> None:
        """Apply all planned operations immediately."""
        for operation in self.differences():
            self._kernel.carry_out(operation, self._endpoints)

    # Reconciler thread

    def _reconcile(self, is_requested: bool) -> None:
        """Apply pending updates, and run the drift check when it is due, however often updates arrive."""
        began, cpu_began = time.monotonic(), time.thread_time()
        is_check_due = began >= self._next_check_at
        try:
            with self._lock:
                if began >= self._encryption.greet_at:
                    self._greet_again()
                if is_requested:
                    self._take_news()
                    self._spans.tell(self._used())
                    self._balance()
                if is_check_due:
                    self._look(counts=not is_requested)
        finally:
            if is_check_due:
                self._next_check_at = time.monotonic() + max(LOOK_SECONDS, LOOK_SHARE * (time.thread_time() - cpu_began))

    def _idle(self) -> float:
        """Save the desired state to disk, and return the seconds until the next drift check or WireGuard handshake retry."""
        self._file.keep(self._known)
        return max(0.0, min(self._next_check_at, self._encryption.greet_at) - time.monotonic())

    def _look(self, *, counts: bool = True) -> None:
        """Compare the whole desired state with the kernel, and repair any drift."""
        for member in [one for one in self._members.values() if not one.is_alive()]:
            self.detach(member.id)
        for operation in self.differences():
            was_there = not isinstance(operation, RemoveNetwork | RemovePort)
            if isinstance(operation, AddTunnel):
                was_there = self._spans.renew(operation.network)
            elif not self._carry_out(operation):
                continue
            if counts and was_there:
                self._count(in_words(operation))
        for lacking in self._spans.mend():
            self._count(lacking)
        self._spans.tell(self._used())
        if self._peers:
            self._encrypt()
        if self._spans.measure():
            self._resize()
        for what in self._mend_others():
            self._count(what)
        for name, endpoint in self._endpoints.items():
            self._mend(name)
            endpoint.forget_flows()
        self._balance()

    def _mend(self, name: str) -> bool:
        """Restore an endpoint's load balancer rules after an external change. Return True if they were repaired."""
        try:
            if name not in self._endpoints or not self._endpoints[name].mend():
                return False
        except (OSError, NftFailed) as error:
            log.warning("failed to check the load balancer rules: endpoint=%s error=%s", name, error)
            return False
        self._count(f"load balancer rules of {name}")
        return True

    def _count(self, what: str) -> None:
        self.mended += 1
        log.warning("repaired an external change to the network: what=%s", what)

    def _carry_out(self, operation: Operation) -> bool:
        """Apply an operation and return True on success. The next drift check retries a failed one."""
        try:
            self._kernel.carry_out(operation, self._endpoints)
        except OSError as error:
            log.warning("failed to apply a network operation: operation=%s error=%s", operation, error)
            return False
        return True

    # Updates from managers

    def _take_news(self) -> None:
        before, peers = self._known, self._peers
        for message in self._thread.drain():
            self._known = known_after(self._known, message)
            if message.peers is not None:
                self._peers, self._key_round = message.peers, message.key_round
        self._encrypt()
        if self._known != before or self._peers != peers:
            self._spans.heed(self._known, self._peers or ())
            if self._spans.measure():
                self._resize()

    def _resize(self) -> None:
        """Update the MTU of all networks in use after the path MTU between hosts has changed."""
        plugs = self._plugs()
        for network in self._used():
            try:
                self._kernel.resize(network, self._endpoints, plugs)
            except OSError as error:
                log.warning("failed to set the MTU of a network: network=%s error=%s", network, error)

    def _encrypt(self) -> None:
        """Configure the WireGuard peers while a local task is on an encrypted network, and remove them otherwise."""
        if self._peers is not None and self._encryption.key:
            is_needed = any(id in self._known and self._known[id].encrypted for id in self._used())
            try:
                self._encryption.settle(self._peers if is_needed else (), self._key_round)
            except OSError as error:
                log.warning("failed to configure WireGuard, encrypted networks cannot reach other nodes: error=%s", error)

    def _greet_again(self) -> None:
        try:
            self._encryption.greet_again()
        except OSError as error:
            log.warning("failed to retry WireGuard handshakes after a key rotation: error=%s", error)

    def _balance(self, members: Iterable[Member] | None = None) -> None:
        """Update the load balancer rules of `members`, by default of all tasks.

        For explicit `members`, errors raise OSError or NftFailed. Otherwise they are logged, and the next pass retries.
        """
        own = {
            id: Presence(one.serves, frozenset(plug.network for plug in one.plugs), one.address, one.hostname)
            for id, one in self._members.items()
        }
        found = {id: as_found(network, own) for id, network in self._known.items()}
        if found != self._found:
            self._found = found
            self._changed(found)
        let_in = gates.let_in({one.id: one.gate for one in self._members.values() if one.gate})
        balances: dict[NetworkId, Balance] = {}
        for member in self._members.values() if members is None else members:
            wanted: dict[str, tuple[str, ...]] = {}
            for plug in member.plugs if member.asks else ():
                if plug.network not in balances:
                    balances[plug.network] = balance_of(found[plug.network]) if plug.network in found else {}
                wanted |= balances[plug.network]
            if endpoint := self._endpoints.get(member.name):
                gate = member.gate and gates.chain(member.gate, GATEWAY_INTERFACE, let_in[member.id])
                try:
                    endpoint.balance(wanted, gate or "")
                except (OSError, NftFailed) as error:
                    if members is not None:
                        raise
                    log.warning("failed to update the load balancer rules: task=%s error=%s", member.id, error)
