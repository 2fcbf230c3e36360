"""The handlers of `volume move` and `volume rm` on a volume in a mirror."""

from __future__ import annotations

import asyncio

import pytest

from stackd.api.control.backups import MoveRequest
from stackd.api.control.volumes import RemoveVolumeRequest
from stackd.api.rpc.method import Caller
from stackd.base.errors import Refused
from stackd.engine.admit.inputs import Rejected
from stackd.engine.state.values import UserRole
from stackd.manager.volumes.backup_handlers import BackupHandlers
from stackd.manager.volumes.handlers import VolumeHandlers
from tests.support.builders.engine import TEST_USER
from tests.support.builders.mirrors import a_mirrored_database
from tests.support.simulator.loop import run

ADMIN = Caller(principal=TEST_USER, role=UserRole.ADMIN)


def executing(cluster):
    async def execute(command):
        if isinstance(reply := cluster.submit(command), Rejected):
            raise Refused(reply.code, reply.message)

    return execute


def move(cluster, to, each_round=lambda: None, **options):
    """Run a move, in a cluster without a backup target, and return its updates."""

    async def keep_running():
        while True:
            await asyncio.sleep(0.3)
            each_round()
            cluster.round()

    async def main():
        handlers = BackupHandlers(lambda: cluster.view, executing(cluster), None, None, None)
        rounds = asyncio.create_task(keep_running())
        try:
            return [update async for update in handlers.move(MoveRequest(volume="data", to=to, **options), ADMIN)]
        finally:
            rounds.cancel()

    return run(main())


def test_a_move_shows_its_progress_and_leaves_a_copy_that_rm_deletes():
    cluster = a_mirrored_database()
    *steps, last = move(cluster, "host3")
    assert "making the second copy on host3: 0%" in [update.step for update in steps]
    assert (last.moved.node, last.moved.source, last.moved.is_mirrored) == ("host3", "host1", True)
    cluster.until_whole()
    handlers = VolumeHandlers(lambda: cluster.view, executing(cluster), None)
    run(handlers.remove_volume(RemoveVolumeRequest(name="data", node="host2"), ADMIN))
    cluster.until(lambda: cluster.mirror().report_of("node2") is None)
    assert cluster.serving_nodes() == ["node3"]


def test_a_move_fails_if_its_node_dies():
    cluster = a_mirrored_database()
    with pytest.raises(Refused, match="the move to host3 was called off"):
        move(cluster, "host3", lambda: cluster.lose(3))


def test_a_move_of_a_mirror_takes_no_backup_target():
    with pytest.raises(Refused, match="moves without a backup target"):
        move(a_mirrored_database(), "host2", through="nas")
