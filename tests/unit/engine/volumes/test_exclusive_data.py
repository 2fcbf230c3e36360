"""Two versions run at once, and the old one returns, only on mounts that they can share (design/volumes)."""

import pytest
from msgspec.structs import replace

from stackd.base.time import SECOND
from stackd.engine.slots.slots import spec_of
from stackd.engine.state.volumes.service_data import ServiceData
from stackd.engine.state.volumes.task_data import is_pinned
from stackd.manager.views.volumes.shared_writers import shared_directory_problems
from stackd.spec.stack.service import LogsAndCaches, UnlessData
from tests.support.builders.engine import FLAPPING, settings
from tests.unit.engine.volumes.disposable_support import CACHE, LOGS, NAMED_CACHE, SOCKET, ImageVolumeCluster
from tests.unit.engine.volumes.task_data_support import ANONYMOUS, COMPOSE, FOLDER, NAMED, DataCluster
from tests.unit.engine.volumes.unless_data_support import SAFE
from tests.unit.engine.volumes.volumes_support import a_database

SHARED_LOGS = {"logs_and_caches": LogsAndCaches.SHARED}


def deploy(cluster, mounts, image="v1", **wanted):
    spec = a_database(**COMPOSE)
    spec = replace(spec, container=replace(spec.container, image=image, mounts=tuple(mounts)))
    cluster.run(spec, settings(update=SAFE, rollback=SAFE, unless_data=tuple(UnlessData), **wanted))


def data_of(cluster):
    service = cluster.view.service_named("shop_web")
    return ServiceData.of(cluster.view, service, spec_of(cluster.view, service.spec)).exclusive.targets


def survives_broken_release(cluster, mounts, **wanted):
    """Return True if the old task runs throughout a broken release, which is rolled back."""
    (old,) = cluster.running("shop_web")
    deploy(cluster, mounts, FLAPPING, **wanted)
    cluster.rounds(40, SECOND)
    return old in cluster.running("shop_web") and cluster.view.rollouts[old.service_id].state == "rollback_completed"


@pytest.mark.parametrize("mount", [NAMED, ANONYMOUS], ids=["named", "anonymous"])
@pytest.mark.parametrize("is_listed", [True, False])
def test_listed_volume_lets_the_old_task_serve_and_still_pins_it(mount, is_listed):
    cluster = DataCluster(2)
    wanted = {"shared_mounts": (mount.target if is_listed else "/other",)}
    deploy(cluster, [mount], **wanted)
    cluster.rounds(10, SECOND)
    assert data_of(cluster) == ([] if is_listed else [mount.target])
    assert is_pinned(cluster.view, *cluster.running("shop_web"))
    assert not list(shared_directory_problems(cluster.view))
    assert survives_broken_release(cluster, [mount], **wanted) == is_listed


@pytest.mark.parametrize(("target", "is_shared"), [("/cache", True), ("/data", False)])
def test_images_volume_is_shared_only_at_a_cache_path(target, is_shared):
    cluster = ImageVolumeCluster(2, target)
    deploy(cluster, [], **SHARED_LOGS)
    cluster.rounds(10, SECOND)
    assert data_of(cluster) == ([] if is_shared else [target])
    assert survives_broken_release(cluster, [], **SHARED_LOGS) == is_shared


@pytest.mark.parametrize("mount", [LOGS, CACHE, NAMED_CACHE], ids=["folder", "anonymous", "named"])
@pytest.mark.parametrize("chosen", [None, *LogsAndCaches])
def test_logs_and_caches_are_exclusive_unless_the_settings_share_them(mount, chosen):
    cluster = DataCluster(1)
    deploy(cluster, [mount], logs_and_caches=chosen)
    assert data_of(cluster) == ([] if chosen is LogsAndCaches.SHARED else [mount.target])


def test_sockets_and_read_only_mounts_are_no_data():
    cluster = DataCluster(1)
    deploy(cluster, [SOCKET, replace(FOLDER, read_only=True)])
    assert data_of(cluster) == []
