"""Keeps the networks of a node's tasks as they are to be, from the first moment on and whatever happens to them.

Two things are wanted: that each task has its interfaces, from `attach` to `detach`, and what managers say of the networks.
A thread compares both with the kernel whenever something has changed, and every few seconds: what was deleted by hand comes
back and is counted, what a killed daemon left is swept.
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
"""How often the kernel is compared with what is wanted though nothing has changed."""

LOOK_SHARE = 50
"""A look that takes much work is followed by a pause this many times as long, so that looking takes 2 % of one core at most.
Waiting, for a core of a busy host above all, is no work."""


@dataclass(frozen=True, slots=True)
class Member:
    """A task of this node. `name` is that of its interfaces on the host's side, `address` the one it has in the node's own
    network. One of an earlier version has no `plugs`. `is_alive` says whether it still has its namespace. The `gate` is to that
    network; None: it is no matter of ours. `hostname` is "" if managers know it. `asks`: it uses the virtual
    addresses of services."""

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
    """The networks of one data directory, `owner`. Safe to call from any thread."""

    def __init__(
        self,
        owner: Path,
        changed: Callable[[Known], None] = lambda _known: None,
        mend_others: Callable[[], Iterable[str]] = tuple,
    ) -> None:
        """`changed` is told of the networks, as tasks find them, whenever that has changed. `mend_others` is called with each
        look, and says what else it had to put back."""
        self.mended = 0
        """How often something had to be put back that was there before."""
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
        """What managers have to know of this host's keys for encrypted networks; nothing if it can't encrypt."""
        return self._encryption.words

    @property
    def has_tunnels(self) -> bool:
        """Whether networks can lead to other nodes."""
        return self._kernel.has_tunnels

    def open(self, members: Iterable[tuple[Member, str]]) -> None:
        """Take up the living tasks, each with the file of its namespace, and what managers have said last; sweep all else.
        Raises OSError or NftFailed if this host can't have such networks."""
        with self._lock:
            self._kernel.try_out()
            if self._kernel.has_tunnels and (why := self._encryption.open()):
                log.info("encrypted networks end at this node: reason=%s", why)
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
        """Let go; everything stays as it is in the kernel."""
        self._thread.close()
        with self._lock:
            for endpoint in self._endpoints.values():
                endpoint.close()
            self._endpoints.clear()
            self._kernel.close()

    def heed(self, message: NodeNetworks) -> None:
        """A manager says how networks are to be. Returns at once."""
        self._thread.submit(message)

    def has_company(self, task_id: TaskId) -> bool:
        """Whether another task of its service takes connections, on whatever node."""
        with self._lock:
            self._take_news()
            services = (service for network in self._known.values() for service in network.services)
            own = next((one for one in services if any(member.task_id == task_id for member in one.members)), None)
            others = [member for member in own.members if member.task_id != task_id] if own is not None else []
            serving = {id for id, member in self._members.items() if member.serves}
            return any(one.balanced if one.host else one.task_id in serving for one in others)

    def settled(self) -> Future[None]:
        """Done once all that managers have said so far is in the kernel, or can't be."""
        return self._thread.barrier()

    def attach(self, member: Member, namespace: str) -> None:
        """Give a task its interfaces, and the virtual addresses that it reaches. One that is known may have others than before;
        those that it keeps aren't touched. Raises TaskFault."""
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
                    self._balance()  # others have to let it in
            except (OSError, NftFailed) as error:
                self.detach(member.id)
                said = error.message if isinstance(error, NftFailed) else error.strerror
                raise TaskFault("net.attach", f"the task can't be put on its networks: {said}", retry=Retry.LATER) from error

    def plug(self, member: Member, namespace: str) -> None:
        """Have a member on just the networks that it has plugs for, whatever it had before; what stays isn't touched. Raises
        OSError."""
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
        """A task runs and is healthy, or doesn't any more: once this has returned it gets new connections, or none. Who comes
        first does it for all that wait meanwhile: every task hears of every change."""
        self._turns.append((task_id, serves))
        with self._lock:
            has_changed = False
            while self._turns:
                has_changed |= self._take_turn(*self._turns.popleft())
            if has_changed:
                self._balance()

    def _take_turn(self, task_id: TaskId, serves: bool) -> bool:
        """Whether that changes anything for others."""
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
        """The other tasks of the node to which new connections to its service go."""
        with self._lock:
            groups = [service.members for network in self._found.values() for service in network.services]
            own = self._members.keys() - {task_id}
        return {
            one.task_id for group in groups if any(one.task_id == task_id for one in group) for one in group if one.balanced
        } & own

    def detach(self, task_id: TaskId) -> None:
        """A task has ended, and its interfaces with it: let go of its namespace, and remove networks with their last task."""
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
        """A container leaves all its networks and goes on: nothing of ours stays in it."""
        with self._lock:
            if member := self._members.get(task_id):
                for plug in member.plugs:
                    self._carry_out(RemovePort(plug.network, plug.endpoint))
                if endpoint := self._endpoints.get(member.name):
                    endpoint.clear()
            self.detach(task_id)

    def differences(self) -> list[Operation]:
        """What would have to be done now for the kernel to be as it is to be; usually nothing."""
        with self._lock:
            return plan(self._plugs(), self._kernel.look(self._endpoints), self._spans.wanted(self._used()))

    def sights(self) -> tuple[NetworkSight, ...]:
        """How each network is that has tasks here."""
        with self._lock:
            self._balance()
            used, names = self._used(), {member.name: str(member.id) for member in self._members.values()}
            faults = [(network_of(step), in_words(step, names)) for step in self.differences()]
            faults += [(id, text) for id in used for text in self._spans.faults([id])]
            for member in self._members.values():
                if member.plugs and self._mend(member.name):
                    text = f"somebody had changed the virtual addresses that {member.id} knows"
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
        """The networks that have tasks here."""
        return {plug.network for member in self._members.values() for plug in member.plugs}

    def _plugs(self) -> list[Plug]:
        return [plug for member in self._members.values() if member.name in self._endpoints for plug in member.plugs]

    def _take_up(self, member: Member, namespace: str) -> None:
        if former := self._endpoints.pop(member.name, None):
            former.close()
        try:
            self._endpoints[member.name] = Endpoint(namespace)
        except FileNotFoundError:
            log.info("task has no namespace that is known: task=%s", member.id)

    def _connect(self, member: Member) -> None:
        """All that a new task needs. If a network isn't as it was when it was last used, it is looked at."""
        present = {plug.network: Bridge(is_up=self._kernel.has(plug.network)) for plug in member.plugs}
        try:
            self._add(member, Found(present, {}))
        except OSError:
            self._add(member, self._kernel.look({}))

    def _add(self, member: Member, found: Found) -> None:
        for step in additions(member.plugs, found):
            self._kernel.carry_out(step, self._endpoints)

    def _replug(self) -> None:
        """Bring about what differs, at once."""
        for operation in self.differences():
            self._kernel.carry_out(operation, self._endpoints)

    # The thread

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
        """Compare everything with the kernel, and put it right."""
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
        """Put back the virtual addresses of an endpoint if somebody has changed them; whether that was so."""
        try:
            if name not in self._endpoints or not self._endpoints[name].mend():
                return False
        except (OSError, NftFailed) as error:
            log.warning("virtual addresses not compared: endpoint=%s error=%s", name, error)
            return False
        self._count(f"virtual addresses of {name}")
        return True

    def _count(self, what: str) -> None:
        self.mended += 1
        log.warning("network mended, somebody else has changed it: what=%s", what)

    def _carry_out(self, operation: Operation) -> bool:
        """Whether it worked; if not, the next look finds it again."""
        try:
            self._kernel.carry_out(operation, self._endpoints)
        except OSError as error:
            log.warning("network not changed: operation=%s error=%s", operation, error)
            return False
        return True

    # What managers say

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
        """Packets between hosts may be larger or smaller than before, and so those of the tasks."""
        plugs = self._plugs()
        for network in self._used():
            try:
                self._kernel.resize(network, self._endpoints, plugs)
            except OSError as error:
                log.warning("packets of a network have another size than they should: network=%s error=%s", network, error)

    def _encrypt(self) -> None:
        """Have an encrypted way to the nodes that are to have one, as long as a task here needs it."""
        if self._peers is not None and self._encryption.key:
            is_needed = any(id in self._known and self._known[id].encrypted for id in self._used())
            try:
                self._encryption.settle(self._peers if is_needed else (), self._key_round)
            except OSError as error:
                log.warning("encrypted networks don't lead to other nodes: error=%s", error)

    def _greet_again(self) -> None:
        try:
            self._encryption.greet_again()
        except OSError as error:
            log.warning("other nodes not greeted under the new key: error=%s", error)

    def _balance(self, members: Iterable[Member] | None = None) -> None:
        """Bring the virtual addresses up to date that these tasks know, by default all. Then what fails is left for the next
        time; else it raises OSError or NftFailed."""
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
                    log.warning("virtual addresses not changed: task=%s error=%s", member.id, error)
