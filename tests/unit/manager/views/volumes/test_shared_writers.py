"""Services that share a directory are told so only if it holds a database."""

import pytest
from msgspec.structs import replace

from stackd.base.time import SECOND
from stackd.manager.views.volumes.shared_writers import planned_sharing_warnings
from stackd.spec.stack import ContainerSpec
from stackd.spec.volumes.mount_targets import holds_database
from tests.support.builders.engine import settings
from tests.unit.engine.volumes.disposable_support import LOGS
from tests.unit.engine.volumes.task_data_support import FOLDER, NAMED, DataCluster, of_postgres
from tests.unit.engine.volumes.volumes_support import a_database


def deploy(cluster, image="v1", replicas=1, stack="shop", **mounts):
    """Deploy a service for each mount, and return the warnings of the brief plan that `apply` shows."""
    before = cluster.store.freeze().view
    cluster.deploy(*((name, a_database(image, mount), settings(replicas)) for name, mount in mounts.items()), stack=stack)
    planned = [warning.message for warning in planned_sharing_warnings(before, cluster.view, {stack})]
    cluster.rounds(10, SECOND)
    return planned


@pytest.mark.parametrize("mount", [NAMED, FOLDER])
def test_shared_uploads_get_no_warning(mount):
    cluster = DataCluster()
    assert deploy(cluster, web=mount, worker=mount) == []
    assert deploy(cluster, stack="blog", web=mount) == []
    assert cluster.warnings() == []


@pytest.mark.parametrize("mount", [of_postgres(NAMED), of_postgres(FOLDER)])
def test_a_second_writer_on_a_database_is_a_lasting_problem_wherever_it_mounts_it(mount):
    cluster = DataCluster()
    for _ in range(2):
        assert len(deploy(cluster, db=mount, side=replace(mount, target="/backup"))) == 1
    (warning,) = cluster.warnings()
    assert warning.startswith("shop_db.1 and shop_side.1 share")


@pytest.mark.parametrize(("target", "warnings"), [("/app/db.sqlite3", 1), ("/app/settings.ini", 0)])
def test_a_shared_file_is_a_lasting_problem_only_if_it_is_a_database(target, warnings):
    cluster = DataCluster()
    cluster.shared = {"/srv/file"}  # a node reports only directories
    mount = replace(FOLDER, source="/srv/file", target=target)
    deploy(cluster, web=mount, worker=mount)
    assert len(cluster.warnings()) == warnings


@pytest.mark.parametrize(("mount", "planned", "warnings"), [(NAMED, 1, 1), (FOLDER, 0, 1), (LOGS, 0, 0)])
def test_replicas_keep_their_warning_except_for_logs(mount, planned, warnings):
    cluster = DataCluster()
    assert len(deploy(cluster, replicas=2, web=mount, worker=mount)) == planned  # a new host path may be a file
    assert len(cluster.warnings()) == warnings


@pytest.mark.parametrize(
    ("target", "variable", "is_database"),
    [
        ("/var/lib/postgresql/data/pg_wal", "A=1", True),
        ("/data", "PGDATA=/data/pg", True),
        ("/data", "URL=sqlite:////data/app.sqlite3?timeout=5", True),
        ("/data", "FILE=/database/app.db", False),
        ("/data", "HOST=data.db", False),
        ("/data", "FILE=/data/inner/app.db", False),
    ],
)
def test_a_databases_files_belong_to_the_innermost_mount(target, variable, is_database):
    container = ContainerSpec(image="app", env=(variable,), mounts=(replace(NAMED, target="/data/inner"),))
    assert holds_database(container, target) is is_database
