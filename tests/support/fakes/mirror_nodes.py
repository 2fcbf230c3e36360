"""The nodes' side of mirrors for tests of the leader: the real `next_action` on the model of DRBD, without files or programs.

The model knows which disk has every confirmed write, and raises BrokenGuaranteeError when one is lost.
"""

from __future__ import annotations

from dataclasses import dataclass

from msgspec.structs import replace

from stackd.agent.mirrors import next_action as node_rules
from stackd.agent.mirrors.next_action import Action
from stackd.engine.state.values.mirrors import Link, MirrorAssignment, MirrorOrder, MirrorReport
from tests.support.mirrors import kernel


@dataclass
class NodeCopy:
    """What one node knows of a mirror. `assignment` and `connected_at` end with its daemon."""

    order: MirrorOrder
    number: int
    listed: tuple[str, ...] = ()
    reserved_bytes: int = 0
    assignment: MirrorAssignment | None = None
    connected_at: int = 0
    moved_out: tuple[str, ...] = ()


class ModelMirror:
    """One mirror on all nodes. `inside` has the volumes in its filesystem."""

    def __init__(self, nodes):
        self.hosts = (kernel.Host(),) * len(nodes)
        self.copies = {}
        self.inside = set()
        self._nodes = nodes
        self._resyncs = 0
        self._last_resync = {}

    def host(self, node_id):
        return self.hosts[self._nodes.index(node_id)]

    def change(self, function, node_id, *arguments, **options):
        """Apply a function of the model to a node's host."""
        self.become(function(self.hosts, self._nodes.index(node_id), *arguments, **options))

    def become(self, hosts):
        is_target = [host.connection is kernel.Connection.TARGET for host in (*self.hosts, *hosts)]
        if any(is_target[len(hosts) :]) and not any(is_target[: len(hosts)]):
            self._resyncs += 1
        for node_id, host in zip(self._nodes, hosts, strict=True):
            if host.connection in (kernel.Connection.SOURCE, kernel.Connection.TARGET):
                self._last_resync[node_id] = str(self._resyncs)
        self.hosts = hosts

    def look(self, node_id):
        copy = kernel.look(self.host(node_id))
        return replace(copy, last_resync=self._last_resync.get(node_id, "none") if copy.link is Link.IN_SYNC else "")

    def may_start_task(self, node_id):
        own = self.copies.get(node_id)
        return (
            own is not None and own.assignment is not None and node_rules.may_start_task(own.order, node_id, self.look(node_id))
        )


class MirrorNodes:
    """All mirrors of some nodes.

    `is_used(node_id, volume)` says whether a task has a volume, and `kill_users(node_id, mirror)` ends those of a mirror.
    `errors` has the message with which a node refuses to copy volumes, and `link_errors` one about its link, which stops
    no copying. `full` has the nodes that can reserve no more space.
    """

    def __init__(self, nodes, is_used, kill_users):
        self.nodes = list(nodes)
        self.mirrors = {}
        self.errors = {}
        self.link_errors = {}
        self.measuring = set()
        """The nodes that don't know yet whether the volumes fit."""
        self.full = set()
        self.cut_off = set()
        self._is_used = is_used
        self._kill_users = kill_users

    def receive(self, node_id, assignments):
        named = {assignment.mirror: assignment for assignment in assignments}
        for key in named:
            self.mirrors.setdefault(key, ModelMirror(self.nodes))
        for key, mirror in self.mirrors.items():
            assignment = named.get(key)
            own = mirror.copies.get(node_id)
            if own is not None:
                own.assignment = None
            if assignment is None or assignment.order is None:
                continue
            if own is None and node_id in (assignment.order.primary, assignment.order.secondary):
                own = mirror.copies[node_id] = NodeCopy(assignment.order, assignment.number)
            if own is not None and node_rules.replaces(assignment.order, own.order):
                own.order, own.assignment, own.listed = assignment.order, assignment, assignment.volumes

    def act(self, node_id):
        """Let a node's agent take one step for each mirror."""
        for key, mirror in self.mirrors.items():
            own = mirror.copies.get(node_id)
            if own is not None and own.assignment is not None:
                self._act(key, mirror, node_id, own)

    def _act(self, key, mirror, node_id, own):
        order = own.order
        if node_id not in self.full:
            own.reserved_bytes = max(own.reserved_bytes, own.assignment.reserve_bytes)
        action = node_rules.next_action(order, node_id, mirror.look(node_id), has_connected=own.connected_at == order.epoch)
        if action is Action.CONNECT:
            own.connected_at = order.epoch
        if action is Action.KILL_USERS:
            self._kill_users(node_id, key)
        if action is not None:
            peer = order.secondary if node_id == order.primary else order.primary
            peer_number = self.nodes.index(peer) if peer in self.nodes else None
            mirror.change(kernel.perform, node_id, action, size_bytes=order.size_bytes, peer=peer_number)
        elif own.assignment.removes_files:
            mirror.change(_without_files, node_id)
            del mirror.copies[node_id]
        elif mirror.may_start_task(node_id):
            self._move_volumes(mirror, node_id, own)

    def _move_volumes(self, mirror, node_id, own):
        mirror.inside &= {*own.listed, *(volume.name for volume in own.assignment.incoming)}
        for volume in own.assignment.incoming:
            can_copy = volume.source == node_id and node_id not in self.errors and not self._is_used(node_id, volume.name)
            if can_copy or not volume.source:
                mirror.inside.add(volume.name)
        idle = (name for name in own.assignment.outgoing if not self._is_used(node_id, name))
        own.moved_out = () if node_id in self.errors else tuple(idle)

    def run_kernel(self, node_id, choose=lambda steps: steps[0]):
        """Let a node's kernel take one step for each mirror, by default the most likely one."""
        for mirror in self.mirrors.values():
            if steps := list(kernel.kernel_steps(mirror.hosts, self.nodes.index(node_id), self._can_reach)):
                mirror.become(choose(steps)[1])

    def _can_reach(self, first, second):
        return self.cut_off.isdisjoint((self.nodes[first], self.nodes[second]))

    def reports(self, node_id):
        return tuple(self._report(key, mirror, node_id) for key, mirror in self.mirrors.items() if node_id in mirror.copies)

    def _report(self, key, mirror, node_id):
        own = mirror.copies[node_id]
        copy = mirror.look(node_id)
        return MirrorReport(
            mirror=key,
            node_id=node_id,
            order=own.order,
            copy=copy,
            error=self.link_errors.get(node_id, ""),
            volume_error=self.errors.get(node_id, ""),
            volumes=tuple(sorted(mirror.inside)) if copy.is_serving else (),
            moved_out=own.moved_out if copy.is_serving else (),
            is_measuring=node_id in self.measuring,
            reserved_bytes=own.reserved_bytes,
            number=own.number,
            assigned_volumes=own.listed,
        )

    # Faults

    def stop_daemon(self, node_id):
        for mirror in self.mirrors.values():
            if (own := mirror.copies.get(node_id)) is not None:
                own.assignment, own.connected_at = None, 0

    def reboot(self, node_id):
        self.stop_daemon(node_id)
        for mirror in self.mirrors.values():
            mirror.change(kernel.reboot, node_id)

    def cut_links(self, node_id):
        for mirror in self.mirrors.values():
            mirror.change(kernel.cut_link, node_id)


def _without_files(hosts, number):
    return (*hosts[:number], kernel.Host(), *hosts[number + 1 :])
