"""A replica with data of its own keeps its host name. The nodes here use the name that their assignment has."""

import re

import pytest
from msgspec.structs import replace

from stackd.backup.snapshots import Snapshot
from stackd.base.ids import NodeId
from stackd.base.levels import FEATURE_LEVEL, OLDEST_LEVEL
from stackd.base.time import Instant
from stackd.engine.admit.inputs import RaiseLevel, RecordRestore, RemoveStack, RestartVolumeUsers, SetStopped
from stackd.engine.slots.volumes.container_handover import predecessor_of
from stackd.engine.slots.volumes.hostnames import borrowed_hostname, derived_hostname, lasting_hostname
from stackd.engine.state.status import Holder, VolumeBackup
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values.data_identity import DataMount
from stackd.engine.state.volumes.persistent_volumes import kept_volume_name
from stackd.manager.volumes.hostname_tags import hostname_tags, tagged_hostnames
from stackd.spec.stack import Mount, MountType, NetworkAttachment, ServiceMode, UpdateOrder
from tests.support.builders.engine import QUICK, TEST_USER, ToyCluster, a_spec, settings

VOLUME = Mount(type=MountType.VOLUME, source="data", target="/data")
FOLDER = Mount(type=MountType.BIND, source="/srv/data", target="/data")
FIRST = "shop-web-1-bdfa9d61"


class Broker(ToyCluster):
    def _operate(self, task):
        report = super()._operate(task)
        if report is None or report.state is not TaskState.READY:
            return report
        return replace(report, hostname=self.assigned(task) or task.id[:12])

    def assigned(self, task):
        return lasting_hostname(self.view, self.service(), task)

    def release(self, image, *mounts, wanted=None, networks=(), **container):
        spec = a_spec(image, networks=networks)
        self.run(replace(spec, container=replace(spec.container, mounts=mounts, **container)), wanted or settings())
        self.settle()

    @property
    def names(self):
        return sorted(self.view.status_of(task.id).hostname for task in self.running())

    def stop_and_start(self):
        self.submit(SetStopped(services=("shop_web",), stopped=True, principal=TEST_USER))
        self.until(lambda: not self.running())
        self.rounds(5)
        self.submit(SetStopped(services=("shop_web",), stopped=False, principal=TEST_USER))
        self.until(self.running)

    def remove(self):
        self.submit(RemoveStack(name="shop", principal=TEST_USER))
        self.until(lambda: not self.services())

    def restore_volume(self, *tags):
        hostnames = tagged_hostnames(Snapshot(id="1234", at=Instant(1), tags=tags))
        backup = VolumeBackup(target="main", at=self.now, snapshot="1234")
        self.submit(RecordRestore(name="data", node=NodeId("node1"), backup=backup, principal=TEST_USER, hostnames=hostnames))


def test_derived_names_are_distinct_dns_labels_that_never_change():
    services = ("a_b-c", "a-b_c", "A_b-c", "_", "x" * 200, "x" * 201, "shop_web", "shop_web.1")
    keys = ((1, NodeId("")), (11, NodeId("")), (0, NodeId("node1")), (0, NodeId("node2")))
    names = [derived_hostname(service, key) for service in services for key in keys]
    assert len(set(names)) == len(names)
    assert all(re.fullmatch("[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?", name) for name in names)
    assert derived_hostname("shop_web", (1, NodeId(""))) == FIRST


@pytest.mark.parametrize("mount", [VOLUME, FOLDER], ids=["volume", "folder"])
def test_name_lasts_through_a_crash_a_release_a_stop_and_a_removal(mount):
    broker = Broker()
    broker.release("v1", mount)
    assert broker.names == [FIRST]
    broker.report(broker.running()[0], TaskState.FAILED)
    broker.settle()
    broker.release("v2", mount)
    broker.stop_and_start()
    broker.remove()
    broker.release("v3", mount)
    assert broker.names == [FIRST]
    assert borrowed_hostname(broker.view, broker.running()[0]) == FIRST


@pytest.mark.parametrize("wanted", [settings(3), settings(mode=ServiceMode.GLOBAL)], ids=["replicas", "global"])
def test_each_replica_has_its_own_name(wanted):
    broker = Broker(3)
    broker.release("v1", VOLUME, wanted=wanted)
    names = broker.names
    broker.release("v2", VOLUME, wanted=wanted)
    assert broker.names == names
    assert len(set(names)) == 3


@pytest.mark.parametrize(
    ("mounts", "fields"),
    [
        ((), {}),
        ((replace(VOLUME, read_only=True),), {}),
        ((VOLUME,), {"wanted": settings(shared_mounts=("/data",))}),
        ((FOLDER,), {"wanted": settings(update=replace(QUICK, order=UpdateOrder.START_FIRST))}),
        ((VOLUME,), {"hostname": "broker"}),
        ((VOLUME,), {"host_namespaces": ("uts",)}),
        ((VOLUME,), {"networks": (NetworkAttachment(network="host"),)}),
        ((VOLUME, Mount(type=MountType.BIND, source="/var/run/docker.sock", target="/tmp/docker.sock")), {}),
        ((VOLUME,), {"env": ("DOCKER_HOST=tcp://proxy:2375",)}),
    ],
    ids=["stateless", "read-only", "shared", "overlapping", "written", "uts", "host-network", "socket", "socket-proxy"],
)
def test_other_replicas_get_no_name(mounts, fields):
    broker = Broker()
    broker.release("v1", *mounts, **fields)
    assert broker.assigned(broker.running()[0]) == ""
    assert not list(broker.view.hostnames.values())


@pytest.mark.parametrize("reported", ["", "adopted-name"], ids=["old-node", "new-node"])
def test_task_from_before_the_upgrade_passes_its_name_on_even_after_a_stop_and_a_removal(reported):
    broker = Broker(level=OLDEST_LEVEL)
    broker.release("v1", VOLUME)
    (task,) = broker.running()
    assert broker.assigned(task) == ""
    broker.submit(RaiseLevel(level=FEATURE_LEVEL))
    broker.report(task, TaskState.RUNNING, container_id="0123456789abcdef", hostname=reported)
    assert broker.running() == [task]
    broker.stop_and_start()
    broker.remove()
    broker.release("v2", VOLUME)
    assert broker.names == [reported or "0123456789ab"]


def test_name_lasts_from_the_moment_at_which_an_anonymous_volume_is_kept():
    broker = Broker()
    broker.release("v1")
    (task,) = broker.running()
    kept = DataMount(name=kept_volume_name(task.service_id, "shop_web", 1, "/data"), target="/data")
    broker.report(task, TaskState.RUNNING, data=(kept,))
    broker.release("v2")
    assert broker.names == [task.id[:12]]


def test_first_volume_gets_the_name_of_the_container_whose_data_it_may_get():
    broker = Broker()
    broker.release("v1")
    names = broker.names
    broker.release("v1", VOLUME)
    assert broker.names == names


def test_release_without_the_volume_does_not_change_the_name_that_its_data_has():
    broker = Broker()
    broker.release("v1", VOLUME)
    broker.release("v2")
    assert broker.names != [FIRST]
    broker.release("v1", VOLUME)
    assert broker.names == [FIRST]


def test_backup_brings_its_name_to_a_cluster_that_has_no_service_yet_or_runs_it_under_another():
    lost = Broker()
    lost.release("v1")
    lost.release("v1", VOLUME)
    tags = hostname_tags(lost.view, lost.view.copies_of("data")[0])
    assert tags == [f"hostname:shop_web.1={lost.names[0]}"]

    rebuilt = Broker(seed=2)
    rebuilt.restore_volume(*tags)
    rebuilt.release("v1", VOLUME)
    assert rebuilt.names == lost.names

    running = Broker(seed=3)
    running.release("v1", VOLUME)
    running.restore_volume(*tags)
    running.settle()
    assert running.names == lost.names


@pytest.mark.parametrize(("name", "keeps_container"), [(FIRST, True), ("earlier", False)])
def test_restore_gives_up_a_container_only_if_that_has_another_name(name, keeps_container):
    broker = Broker()
    broker.release("v1", VOLUME, wanted=settings(has_compose_restart=True))
    (first,) = broker.running()
    broker.submit(RestartVolumeUsers(name="data", node=first.node_id, reason="restoring", principal=TEST_USER))
    broker.restore_volume(f"hostname:shop_web.1={name}")
    broker.until(lambda: broker.state(first) is TaskState.SHUTDOWN)
    assert predecessor_of(broker.view, broker.live()[0]) == (first.id if keeps_container else "")


@pytest.mark.parametrize("tags", [(), (f"hostname:shop_web.1={FIRST}",), ("hostname:other_web.1=other",)])
def test_restore_that_brings_no_other_name_restarts_nothing(tags):
    broker = Broker()
    broker.release("v1", VOLUME)
    tasks = broker.running()
    broker.restore_volume(*tags)
    assert (broker.live(), broker.assigned(tasks[0])) == (tasks, FIRST)


def test_tags_that_are_no_host_names_are_ignored():
    tags = ("hostname:shop_web.1=a b", "hostname:shop_web.x=a", f"hostname:shop_web.1={'a' * 65}", "hostname:a.b.2=c.d")
    assert tagged_hostnames(Snapshot(id="1", at=Instant(1), tags=tags)) == ((Holder(service="a.b", slot=2), "c.d"),)


def test_name_is_deleted_with_the_last_of_its_service_and_its_data(monkeypatch):
    monkeypatch.setattr("stackd.engine.slots.volumes.data_writers.REMOVED_SERVICES_KEPT", 0)
    broker = Broker()
    broker.release("v1", VOLUME)
    assert list(broker.view.hostnames.values())
    broker.remove()
    assert not list(broker.view.hostnames.values())
