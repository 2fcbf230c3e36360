"""Stories about the problems of data."""

import asyncio
from types import SimpleNamespace
from unittest import mock

from stackd.backup.restic_errors import failure
from tests.explore.hints.runtime import LINK, REAL_PATH
from tests.explore.hints.server import PATIENCE_SECONDS
from tests.explore.hints.stories.story import (
    BACKED_UP,
    CHECKED,
    DATA,
    NIGHTLY,
    WEB,
    story,
)
from tests.support.simulator.executor import FakeController


async def _back_up(server, extension=None, web=BACKED_UP | CHECKED):
    await server.add_backup_target()
    await server.deploy(extension=extension, web=web)
    server.host.volumes["shop_data"].rows = (1,)
    await server.type("volume backup shop_data")


async def _lose_volume(server, web=BACKED_UP | CHECKED):
    await _back_up(server, web=web)
    await server.set_powered(0, False)
    server.host.volumes.clear()
    await server.set_powered(0, True)
    return await server.meet("volume")


async def _meet_without_target(server, kind, *command):
    server.target.is_reachable = False
    await server.start(*command)
    problem = await server.meet(kind)
    server.target.is_reachable = True
    return problem


@story("backup")
async def repeat_a_failed_backup(server, kind):
    await _back_up(server)
    await server.follow(await _meet_without_target(server, kind, "volume", "backup", "shop_data"), "backup")


@story("rehearsal")
async def repeat_a_failed_drill(server, kind):
    await _back_up(server, {"rehearse": NIGHTLY})
    await server.follow(await _meet_without_target(server, kind, "rehearse", "shop"), "rehearse")


@story("volume")
async def restore_a_lost_volume(server, _kind):
    await server.follow(await _lose_volume(server), "restore")
    assert server.host.volumes["shop_data"].rows == (1,)


@story("backup-paused")
async def start_empty_and_resume_backups(server, kind):
    await server.follow(await _lose_volume(server), "rm")
    await server.follow(await server.meet(kind), "resume")


def _when_lost(value):
    return BACKED_UP | CHECKED | {"x-stackd": {"backup": NIGHTLY, "volumes": {"when_lost": value}}}


async def _await_automatic_restore(server):
    await _lose_volume(server, _when_lost("restore"))
    problem = await server.meet("auto-restore")
    assert "empty" not in " ".join(step for other in await server.problems() for step in other.remedies)
    return problem


@story("auto-restore")
async def accept_an_automatic_restore(server, kind):
    await _await_automatic_restore(server)
    await asyncio.sleep(PATIENCE_SECONDS)
    problem = await server.meet(kind)
    assert "lacks the writes" in problem.what
    assert server.host.volumes["shop_data"].rows == (1,)
    await server.follow(problem, "resume")


@story("auto-restore")
async def restore_before_stackd_does(server, _kind):
    await server.follow(await _await_automatic_restore(server), "restore")


@story("auto-restore")
async def call_off_an_automatic_restore(server, _kind):
    await server.edit(await _await_automatic_restore(server), "when_lost: wait", web=_when_lost("wait"))
    await asyncio.sleep(PATIENCE_SECONDS)
    assert "shop_data" not in server.host.volumes


def _with_folder(path):
    return WEB | {"volumes": [f"{path}:/srv"], "x-stackd": {"backup": NIGHTLY | {"folders": ["/srv"]}}}


@story("backup-folder")
async def use_the_real_path_of_a_folder(server, kind):
    await server.add_backup_target()
    await server.deploy(web=_with_folder(LINK))
    await server.edit(await server.meet(kind), REAL_PATH, web=_with_folder(REAL_PATH))


@story("backup-retention")
async def let_the_target_delete_snapshots(server, kind):
    await server.add_backup_target()
    with mock.patch.object(server.target, "expire", side_effect=failure("permission denied")):
        await server.deploy(web=WEB | DATA | {"x-stackd": {"backup": {"schedule": "* * * * *", "keep": {"last": 1}}}})
        problem = await server.meet(kind)
    await server.wait_out(problem, "let the target's account delete files")


@story("backup-pointer")
async def make_the_target_writable_after_a_restore(server, kind):
    lost = await _lose_volume(server)
    with mock.patch.object(server.target, "add_pointer", side_effect=failure("permission denied")):
        await server.follow(lost, "restore")
        problem = await server.meet(kind)
    await server.wait_out(problem, "make the target writable")


SMALL_DISK = {"driver_opts": {"type": "ext4", "device": "/dev/small"}}
LARGE_DISK = {"driver_opts": {"type": "ext4", "device": "/dev/large"}}


async def _change_options(server):
    """A direct change would be stopped. But the volume outlasts its service, and only its node knows the options then."""
    await server.deploy(volume=SMALL_DISK, old=WEB | DATA)
    await server.deploy(other=WEB)
    await server.deploy(volume=LARGE_DISK, web=WEB | DATA, other=WEB)
    return await server.meet("volume-options")


@story("volume-options")
async def restore_the_options_of_a_volume(server, _kind):
    await server.edit(await _change_options(server), "restore its earlier options", volume=SMALL_DISK, web=WEB | DATA)


@story("volume-options")
async def rename_a_volume_for_new_options(server, _kind):
    await server.edit(await _change_options(server), "a new `name:`", volume=LARGE_DISK | {"name": "large"}, web=WEB | DATA)


@story("warning")
async def keep_an_external_volume_that_started_empty(server, kind):
    await server.deploy(volume={"external": True}, web=WEB | DATA | {"deploy": {"mode": "global"}})
    await server.follow(await server.meet(kind), server.host.hostname)


@story("warning")
async def declare_that_replicas_share_a_volume(server, kind):
    web = WEB | DATA | {"deploy": {"replicas": 2}}
    await server.deploy(web=web)
    await server.edit(await server.meet(kind), "{shared: true}", web=web | {"x-stackd": {"volumes": {"shared": True}}})


async def _run_dump(_controller, command):
    async def output():
        if "|" in command.argv[-1]:
            yield "stderr", b"pg_dump: error: no such database"

    return SimpleNamespace(output=output, ended=mock.AsyncMock(return_value=0), close=mock.AsyncMock())


@story("backup-output")
async def take_the_pipe_out_of_a_dump(server, kind):
    def dumping(command):
        return WEB | DATA | {"x-stackd": {"backup": {"schedule": "* * * * *", "before": command}}}

    await server.add_backup_target()
    with mock.patch.object(FakeController, "run", _run_dump):
        await server.deploy(web=dumping("pg_dump ap | gzip > /srv/dump"))
        problem = await server.meet(kind)
        assert "no such database" in problem.what
        await server.deploy(web=dumping("pg_dump -Fc -f /srv/dump app"))
        await server.wait_out(problem, "pg_dump -Fc -f FILE")
