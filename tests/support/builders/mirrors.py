"""`MirrorCluster`, a `ToyCluster` whose nodes can hold mirrors, and builders of services that ask for one."""

from __future__ import annotations

from msgspec.structs import replace

from stackd import __version__
from stackd.base.ids import NodeId
from stackd.engine.admit.inputs import RegisterNode, ReportMirrors
from stackd.engine.state.mirrors.tasks import mirrored_volumes
from stackd.engine.state.task_state import TaskState, has_process
from stackd.engine.state.values.mirrors import MirrorPhase
from stackd.engine.state.values.nodes import MirrorSupport
from stackd.engine.state.values.tunnel_stage import TunnelStage
from stackd.engine.state.volumes.slot_volumes import task_volumes
from stackd.manager.dispatcher.mirrors import mirror_assignments
from stackd.spec.stack import ContainerSpec, Mount, MountType, RestartPolicy, TaskSpec
from tests.support.builders.engine import ToyCluster, a_description, a_node, settings
from tests.support.fakes.mirror_nodes import MirrorNodes
from tests.support.mirrors import kernel

GIB = 1 << 30
ROOMY = MirrorSupport(free_bytes=100 * GIB)
MAX_NODES = 6


def mounting(*volumes, image="v1", **fields):
    mounts = tuple(Mount(type=MountType.VOLUME, source=name, target=f"/srv/{name}") for name in volumes)
    fields.setdefault("restart", RestartPolicy())
    return TaskSpec(container=ContainerSpec(image=image, mounts=mounts), **fields)


def mirrored(gibibytes=1, replicas=1, **fields):
    return settings(replicas, mirror_bytes=gibibytes * GIB, **fields)


class MirrorCluster(ToyCluster):
    """A cluster with encryption, whose nodes follow their mirrors' orders. Its tasks write in every round."""

    def __init__(self, nodes=3, **options):
        self.support = {}
        self.drbd = MirrorNodes(
            [NodeId(f"node{number}") for number in range(1, MAX_NODES + 1)], self._is_used, self._kill_users
        )
        self._killed = set()
        super().__init__(0, **options)
        self.put(replace(self.view.cluster, encrypts_traffic=True, tunnel_stage=TunnelStage.ON))
        for number in range(1, nodes + 1):
            self.join(number)

    def join(self, number, *, cpus=8, labels=None, address="", trouble=None):
        node = a_node(number, labels=labels)
        self.alive.add(node.id)
        self.drbd.cut_off.discard(node.id)
        description = replace(a_description(number, cpus=cpus), mirror_support=self.support.get(number, ROOMY))
        running = tuple(task.id for task in self.view.tasks_of_node(node.id) if self._has_process(task))
        registration = RegisterNode(
            id=node.id,
            description=description,
            node=node,
            address=address,
            version=__version__,
            running=running,
            trouble=trouble,
        )
        self.submit(registration)
        return node.id

    def set_support(self, number, support):
        self.support[number] = support
        self.join(number)

    def cut_power(self, number):
        """Let a host die, which the leader hasn't noticed yet."""
        node_id = NodeId(f"node{number}")
        self.alive.discard(node_id)
        self.drbd.reboot(node_id)
        self._killed.update(task.id for task in self.view.tasks_of_node(node_id) if self._has_process(task))

    def lose(self, number):
        """Let a host die, and count as down."""
        self.cut_power(number)
        self.crash(number)

    def round(self, after_ns=100_000_000):
        before = self.store.index
        for node_id in self.drbd.nodes:
            self.drbd.run_kernel(node_id)
        for node_id in sorted(self.alive):
            self._update_users(node_id)
            self.drbd.receive(node_id, mirror_assignments(self.view, node_id, b"key"))
            self.drbd.act(node_id)
            self.submit(ReportMirrors(node_id=node_id, reports=self.drbd.reports(node_id)))
        return super().round(after_ns) or self.store.index != before

    def _operate(self, task):
        status = self.view.status_of(task.id)
        if task.id in self._killed and has_process(status.state):
            return replace(status, state=TaskState.FAILED, is_interrupted=True, error="killed")
        report = super()._operate(task)
        if report is None or report.state is not TaskState.RUNNING:
            return report
        models = [self.drbd.mirrors[self.view.mirror_of(name).id] for name in mirrored_volumes(self.view, task)]
        return report if all(model.may_start_task(task.node_id) for model in models) else None

    def _has_process(self, task):
        return has_process(self.state(task)) and task.id not in self._killed

    def _is_used(self, node_id, volume):
        return any(
            self._has_process(task) and volume in task_volumes(self.view, task) for task in self.view.tasks_of_node(node_id)
        )

    def _update_users(self, node_id):
        for model in self.drbd.mirrors.values():
            listed = model.copies[node_id].listed if node_id in model.copies else ()
            is_used = model.host(node_id).is_mounted and any(self._is_used(node_id, name) for name in listed)
            model.change(kernel.start_task if is_used else kernel.stop_task, node_id)

    def _kill_users(self, node_id, key):
        inside = self.drbd.mirrors[key].inside
        self._killed.update(task.id for task in self.view.tasks_of_node(node_id) if inside & set(task_volumes(self.view, task)))

    # Queries

    def mirror(self, volume="data"):
        mirror = self.view.mirror_of(volume)
        assert mirror is not None, self.describe()
        return mirror

    def pair(self, volume="data"):
        """Return the numbers of a mirror's primary and secondary."""
        return tuple(int(node_id.removeprefix("node")) for node_id in self.mirror(volume).nodes)

    def until_whole(self, volume="data"):
        """Run until a mirror is whole, has all its volumes, and every service has converged."""

        def is_done():
            mirror = self.view.mirror_of(volume)
            is_whole = mirror is not None and mirror.order.phase is MirrorPhase.WHOLE and not mirror.is_disputed
            is_quiet = is_whole and not (mirror.incoming or mirror.is_switching or mirror.moves_to)
            return is_quiet and all(self.health(service.name).converged for service in self.services())

        self.until(is_done)

    def serving_nodes(self, name="shop_web"):
        return [task.node_id for task in self.live(name) if self.state(task) is TaskState.RUNNING]

    def waits(self, name="shop_web"):
        """Return the reason code and the message of a service's pending task."""
        (task,) = self.live(name)
        status = self.view.status_of(task.id)
        assert status.state is TaskState.PENDING, self.describe()
        return status.reason, status.error

    def describe(self):
        return "\n".join((super().describe(), *map(repr, self.view.mirrors.values())))


def a_mirrored_database(nodes=3, spec=None, wanted=None):
    """Return a cluster in which `shop_web` runs on node 1, and has a whole mirror of the volume `data` with node 2."""
    cluster = MirrorCluster(nodes)
    cluster.run(spec or mounting("data"), wanted or mirrored())
    cluster.until_whole()
    assert cluster.pair() == (1, 2)
    return cluster
