"""Tests that replicas run where their shared files are, and what is said if they can't."""

from collections import Counter

import pytest
from msgspec.structs import replace

from stackd.base.time import SECOND
from stackd.engine.state.values import StackKeys
from stackd.manager.views.volumes.shared_files import planned_file_warnings, released_file_warnings, split_file_problems
from stackd.spec.stack import Lifecycle, Mount, MountType, Placement, Port, PublishMode, Resources, WhenLost
from stackd.spec.stack.service import HostFolders
from tests.support.builders.engine import settings
from tests.unit.engine.volumes.task_data_support import DataCluster
from tests.unit.engine.volumes.volumes_support import a_database, a_volume, pending_reason

UPLOADS = Mount(type=MountType.VOLUME, source="shop_uploads", target="/uploads")
FOLDER = Mount(type=MountType.BIND, source="/srv/uploads", target="/uploads")
UNLISTED = {"shared_mounts": ()}
DIALECTS = pytest.mark.parametrize("lifecycle", [Lifecycle.SWARM, Lifecycle.COMPOSE])


@pytest.fixture
def cluster():
    return DataCluster(3)


def deploy(cluster, spec, replicas, label="", **fields):
    """Deploy a service that lists its first mount as shared, and return the number of replicas on each node in use."""
    fields.setdefault("shared_mounts", (spec.container.mounts[0].target,))
    cluster.deploy(("web", spec, settings(replicas, **fields)), label=label)
    cluster.rounds(30, SECOND)
    nodes = [task.node_id for task in cluster.running()]
    return sorted(map(nodes.count, set(nodes)))


def grow(cluster, spec, **fields):
    deploy(cluster, spec, 1, **fields)
    return deploy(cluster, spec, 3, **fields)


def splits(cluster):
    return [problem.why for problem in split_file_problems(cluster.view, cluster.services())]


@DIALECTS
@pytest.mark.parametrize("mount", [UPLOADS, FOLDER])
def test_new_replicas_join_the_only_copy_and_stay_through_a_release(cluster, mount, lifecycle):
    assert grow(cluster, a_database("v1", mount, lifecycle=lifecycle)) == [3]
    assert deploy(cluster, a_database("v2", mount, lifecycle=lifecycle), 3) == [3]
    assert not splits(cluster)


@DIALECTS
def test_first_deployment_makes_one_copy(cluster, lifecycle):
    assert deploy(cluster, a_database("v1", UPLOADS, lifecycle=lifecycle), 3) == [3]


@DIALECTS
def test_spread_replicas_that_get_a_shared_volume_meet_there(cluster, lifecycle):
    assert deploy(cluster, a_database("v1", Mount(type=MountType.TMPFS, target="/uploads"), lifecycle=lifecycle), 3) == [1] * 3
    assert deploy(cluster, a_database("v1", UPLOADS, lifecycle=lifecycle), 3) == [3]


HARMLESS = {
    "logs": (replace(UPLOADS, target="/srv/logs"), {}),
    "cache": (replace(UPLOADS, target="/var/cache/nginx"), {}),
    "static files": (replace(UPLOADS, target="/app/staticfiles"), {}),
    "one for each replica": (replace(UPLOADS, source="uploads-{{.Task.Slot}}"), {}),
    "file server": (replace(FOLDER, source="/nfs/db"), {}),
    "synced folder": (FOLDER, {"host_folders": HostFolders.SYNCED}),
    "declared": (UPLOADS, {"per_node_mounts": ("/uploads",)}),
    "folder that isn't listed": (FOLDER, {"shared_mounts": ()}),
}


@pytest.mark.parametrize(("mount", "fields"), HARMLESS.values(), ids=HARMLESS)
def test_replicas_that_need_no_common_copy_spread_without_a_warning(cluster, mount, fields):
    assert grow(cluster, a_database("v1", mount), **fields) == [1, 1, 1]
    assert not splits(cluster)


def test_uploads_below_a_static_folder_are_shared(cluster):
    assert grow(cluster, a_database("v1", replace(UPLOADS, target="/app/static/uploads"))) == [3]


APART = {
    "ruled out": a_database("v1", UPLOADS, placement=Placement(max_per_node=1)),
    "members": a_database("v1", UPLOADS, Mount(type=MountType.VOLUME, source="db-{{.Task.Slot}}", target="/db")),
}


@pytest.mark.parametrize("spec", APART.values(), ids=APART)
def test_replicas_that_cannot_share_a_node_spread_with_a_warning_until_it_is_declared(cluster, spec):
    assert grow(cluster, spec) == [1, 1, 1]
    assert splits(cluster) == ["each node has its own copy of shop_uploads (host1, host2, host3)"]
    tasks = cluster.running()
    deploy(cluster, spec, 3, per_node_mounts=("/uploads",))
    assert (splits(cluster), cluster.running()) == ([], tasks)


TIED = {
    "uploads": a_database("v1", UPLOADS),
    "read-only": a_database("v1", replace(UPLOADS, read_only=True)),
    "two volumes": a_database("v1", UPLOADS, a_volume("shop_index")),
    "SQLite": a_database("v1", replace(UPLOADS, target="/data/shop.sqlite3")),
    "logs for each slot": a_database("v1", UPLOADS, replace(a_volume("logs-{{.Task.Slot}}"), target="/app/logs")),
}


@pytest.mark.parametrize("spec", TIED.values(), ids=TIED)
@pytest.mark.parametrize("first", [1, 3])
def test_replicas_run_where_a_volume_is_although_it_is_not_listed(cluster, spec, first):
    deploy(cluster, spec, first, **UNLISTED)
    assert deploy(cluster, spec, 3, **UNLISTED) == [3]


def test_first_copy_is_made_on_the_node_that_has_a_local_image(cluster):
    spec = a_database("v1", UPLOADS)
    deploy(cluster, replace(spec, container=replace(spec.container, local_ids=(("node3", "sha256:1"),))), 2, **UNLISTED)
    assert cluster.nodes_in_use() == ["node3", "node3"]


EXEMPT = {
    "spread": a_database("v1", UPLOADS, placement=Placement(spread=("node.hostname",))),
    "limit": a_database("v1", UPLOADS, placement=Placement(max_per_node=2)),
    "host port": a_database("v1", UPLOADS, ports=(Port(published=80, target=80, mode=PublishMode.HOST),)),
    "volume for each slot": a_database("v1", UPLOADS, a_volume("db-{{.Task.Slot}}")),
    "driver": a_database("v1", replace(UPLOADS, driver="glusterfs")),
    "device": a_database("v1", replace(UPLOADS, driver_options=(("device", "/mnt/gluster"), ("type", "none")))),
    "database directory": a_database("v1", replace(UPLOADS, target="/var/lib/mysql")),
    "broker": a_database("rabbitmq:4", UPLOADS),
}


@pytest.mark.parametrize("spec", EXEMPT.values(), ids=EXEMPT)
def test_replicas_that_are_meant_to_be_apart_spread_without_a_warning(cluster, spec):
    assert grow(cluster, spec, **UNLISTED) == [1, 1, 1]
    assert not splits(cluster)


@pytest.mark.parametrize(("having", "expected"), [((3,), [3]), ((1, 2, 3), [1, 1, 1])])
def test_replicas_spread_over_the_nodes_on_which_a_user_has_created_an_external_volume(cluster, having, expected):
    for number in (1, 2, 3):
        cluster.describe_node(number, unmarked_volumes=("shop_uploads",) * (number in having))
    external = (StackKeys(stack="shop", external_volumes=("shop_uploads",)),)
    cluster.deploy(("web", a_database("v1", UPLOADS), settings(3)), ignored_keys=external)
    cluster.rounds(30, SECOND)
    assert sorted(Counter(task.node_id for task in cluster.running()).values()) == expected
    assert not splits(cluster)


@pytest.mark.parametrize("first", [1, 2])
def test_replica_without_room_beside_the_volume_waits_until_separate_files_are_declared(cluster, first):
    spec = a_database("v1", UPLOADS, reservations=Resources(nano_cpus=5 * 10**9))
    deploy(cluster, spec, first, **UNLISTED)
    assert deploy(cluster, spec, 2, **UNLISTED) == [1]
    assert pending_reason(cluster)[1].endswith("set `x-stackd: {volumes: {per_node: [/uploads]}}`")
    assert deploy(cluster, spec, 2, per_node_mounts=("/uploads",), **UNLISTED) == [1, 1]


def test_new_replica_waits_while_the_node_with_the_files_is_down(cluster):
    deploy(cluster, a_database("v1", UPLOADS), 1)
    cluster.lose_home()
    deploy(cluster, a_database("v1", UPLOADS), 2)
    assert cluster.nodes_in_use() == []
    cluster.release()
    assert cluster.nodes_in_use() == ["node2", "node2"]


def test_replicas_that_may_start_empty_fail_over_together_although_one_was_scaled_away(cluster):
    for replicas in (3, 2):
        deploy(cluster, a_database("v1", UPLOADS), replicas, when_lost=WhenLost.EMPTY)
    cluster.crash(1)
    cluster.rounds(30, SECOND)
    assert cluster.nodes_in_use() == ["node2", "node2"]


def test_existing_copies_keep_their_replicas(cluster):
    deploy(cluster, a_database("v1", UPLOADS), 2, per_node_mounts=("/uploads",), **UNLISTED)
    tasks = cluster.running()
    deploy(cluster, a_database("v1", UPLOADS), 2, **UNLISTED)
    assert cluster.running() == tasks
    assert deploy(cluster, a_database("v2", UPLOADS), 3, **UNLISTED) == [1, 1, 1]
    assert splits(cluster)


def test_anonymous_volumes_are_separate_even_on_one_node():
    cluster = DataCluster(1)
    grow(cluster, a_database("v1", replace(UPLOADS, source=""), lifecycle=Lifecycle.COMPOSE))
    assert splits(cluster) == ["each has its own anonymous volume"]


@pytest.mark.parametrize("nodes", [1, 3])
def test_only_the_plan_and_the_result_that_add_replicas_in_a_cluster_name_their_node(nodes):
    cluster = DataCluster(nodes)
    said = "the replicas of shop_web run on host1, because they share the volume shop_uploads"
    for commit, replicas, expected in (("a", 1, []), ("b", 3, [said] * (nodes > 1)), ("c", 3, [])):
        before = cluster.store.fork().view
        deploy(cluster, a_database(commit, UPLOADS), replicas, label=commit)
        assert [one.message for one in planned_file_warnings(before, cluster.view, ["shop_web"])] == expected
        assert [one.message for one in released_file_warnings(cluster.view, ["shop"], commit)] == expected
