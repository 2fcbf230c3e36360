"""Volume removal at the manager's request."""

from __future__ import annotations

from pathlib import Path

from stackd.agent.executor.process.host import ProcessHost
from stackd.agent.volumes.removal import remove_volumes
from stackd.api.agent.volumes import RemoveVolumes, VolumesRemoved
from stackd.api.rpc.stream import memory_pair
from stackd.base.errors import TaskFault
from stackd.spec.stack import Mount, MountType
from tests.support.simulator.loop import run


class Disk:
    """A fake volume backend in which the volume `busy` can't be removed, and `late` only at the third attempt."""

    def __init__(self) -> None:
        self.attempts: list[str] = []

    async def remove_volume(self, name: str) -> None:
        self.attempts.append(name)
        if name == "busy" or (name == "late" and self.attempts.count(name) < 3):
            raise TaskFault("agent.docker.volume", "volume is in use")


def test_volume_removal_retries_and_reports_only_the_volumes_that_were_deleted() -> None:
    async def story() -> None:
        agent, manager = memory_pair()
        await remove_volumes(Disk(), RemoveVolumes(names=("old", "busy", "late")), agent)
        assert await manager.receive() == VolumesRemoved(names=("old",))
        assert await manager.receive() == VolumesRemoved(names=("late",))

    run(story())


def test_process_executor_deletes_a_volumes_files_and_can_reuse_its_name(tmp_path: Path) -> None:
    host = ProcessHost(tmp_path, tmp_path, isolated=False, groups=None)
    mounts = (Mount(type=MountType.VOLUME, source="data", target="/data"),)
    host.make_sources(host.directory("t1"), mounts)
    (tmp_path / "volumes" / "data" / "_data" / "table").write_text("row")
    host.remove_volume("data")
    host.remove_volume("data")
    assert list((tmp_path / "volumes").iterdir()) == []
    host.make_sources(host.directory("t1"), mounts)
    assert list((tmp_path / "volumes" / "data" / "_data").iterdir()) == []
