"""A limited user reaches the user's own host folders, and never interrupts another stack for them."""

import pytest
from msgspec.structs import replace

from stackd.api.agent.volumes import BackUp
from stackd.base.time import SECOND
from stackd.engine.admit.inputs import PutUser, RestartVolumeUsers
from stackd.engine.state.limited_access import LimitedAccess
from stackd.engine.state.values import SYSTEM, Principal, PrincipalKind, UserRole
from stackd.engine.state.values.user_limits import StackLimit
from stackd.manager.views.volumes.backups import backup_problems
from stackd.manager.volumes.folders import folder_access
from stackd.manager.volumes.held_stacks import held_stacks
from tests.support.builders.engine import settings
from tests.unit.engine.volumes.task_data_support import FOLDER, NAMED, DataCluster
from tests.unit.engine.volumes.volumes_support import a_database
from tests.unit.manager.volumes.backup_handlers_support import beside
from tests.unit.manager.volumes.backup_pauses_support import schedule, scheduled_work
from tests.unit.manager.volumes.held_stacks_support import BACKED_UP

LIMIT = StackLimit(stacks=("shop",), allowed=("/srv",))
CI = Principal(kind=PrincipalKind.CERTIFICATE, name="ci")
ADD_CI = PutUser(name="ci", role=UserRole.DEPLOYER, principal=SYSTEM, limit=LIMIT)
AROUND = replace(FOLDER, source="//srv/")


def neighbours(own, other, other_settings=None):
    """Return a node on which the user's stack shop, and the stack files, have one mount each."""
    cluster = DataCluster(1)
    cluster.deploy(("share", a_database("v1", other), other_settings or settings()), stack="files")
    cluster.start(own, BACKED_UP)
    cluster.submit(ADD_CI)
    return cluster


@pytest.mark.parametrize(("own", "other", "name"), [(FOLDER, AROUND, "/srv/db"), (NAMED, NAMED, "shop_data")])
def test_a_backup_stops_only_the_users_tasks_and_a_restore_is_refused(own, other, name):
    cluster = neighbours(own, other)
    share = cluster.live("files_share")
    database = cluster.live("shop_web")
    stop = RestartVolumeUsers(name=name, node="node1", reason="test", principal=CI)
    assert cluster.submit(stop).code == "policy.limit"

    cluster.submit(replace(stop, stacks=held_stacks(cluster.view, CI, "")))
    cluster.rounds(10, SECOND)
    assert cluster.live("files_share") == share
    assert cluster.live("shop_web") != database
    (warning,) = backup_problems(cluster.view, cluster.view.now)
    assert "files_share can write there" in warning.what


@pytest.mark.parametrize("other", [replace(FOLDER, read_only=True), replace(FOLDER, source="/srv/db2")])
def test_a_neighbour_that_cannot_write_there_causes_no_warning(other):
    view = neighbours(FOLDER, other).view
    assert not list(backup_problems(view, view.now))


def test_a_schedule_is_limited_once_a_limited_user_can_change_it():
    async def story(manager, node):
        async def held():
            return {work.held_stacks for work in await scheduled_work(manager, node) if isinstance(work, BackUp)}

        node.snapshots = ()
        await schedule(manager)
        await manager.submit(replace(ADD_CI, name="guest", role=UserRole.VIEWER, limit=StackLimit(stacks=("shop",))))
        assert await held() == {None}
        await manager.submit(ADD_CI)
        assert await held() == {("shop",)}

    beside(story)


def test_the_user_owns_its_folder_but_not_the_one_around_it():
    access = LimitedAccess(neighbours(FOLDER, AROUND).view, LIMIT)
    assert access.owns_volume("/srv/db")
    assert not access.sees_volume("/srv")
    assert not access.sees_volume("/home")


def test_a_folder_of_two_stacks_is_only_backed_up_and_through_the_users_own_service():
    view = neighbours(FOLDER, FOLDER, BACKED_UP).view
    access = LimitedAccess(view, LIMIT)
    assert access.sees_volume("/srv/db")
    assert not access.owns_volume("/srv/db")
    assert folder_access(view, "/srv/db", "node1", ("shop",)).service == view.service_named("shop_web").id
