"""What a manager names is deleted, and only what really went is reported."""

from __future__ import annotations

import asyncio
from pathlib import Path

from stackd.agent.executor.process.host import ProcessHost
from stackd.agent.volumes.removal import remove_volumes
from stackd.api.agent.messages import RemoveVolumes, VolumesRemoved
from stackd.api.rpc.stream import memory_pair
from stackd.base.errors import TaskFault
from stackd.spec.stack import Mount, MountType


class Disk:
    """An executor, as far as its volumes go; one of them is busy."""

    async def remove_volume(self, name: str) -> None:
        if name == "busy":
            raise TaskFault("agent.docker.volume", "volume is in use")


def test_what_went_is_reported_and_what_did_not_is_left_for_the_next_session() -> None:
    async def story() -> None:
        agent, manager = memory_pair()
        await remove_volumes(Disk(), RemoveVolumes(names=("old", "busy")), agent)
        assert await manager.receive() == VolumesRemoved(names=("old",))

    asyncio.run(story())


def test_a_volume_of_processes_goes_with_its_files_and_its_name_can_be_used_again(tmp_path: Path) -> None:
    host = ProcessHost(tmp_path, tmp_path, isolated=False, groups=None)
    mounts = (Mount(type=MountType.VOLUME, source="data", target="/data"),)
    host.make_sources(host.directory("t1"), mounts)
    (tmp_path / "volumes" / "data" / "_data" / "table").write_text("row")
    host.remove_volume("data")
    host.remove_volume("data")
    assert list((tmp_path / "volumes").iterdir()) == []
    host.make_sources(host.directory("t1"), mounts)
    assert list((tmp_path / "volumes" / "data" / "_data").iterdir()) == []
