"""A failed version that wrote nothing to its database is reverted, and no other. The simulated volumes know who has written."""

import asyncio
import json
from unittest import mock

import pytest

from stackd.engine.state.values.write_checks import WriteVerdict
from tests.explore.search import replay
from tests.released.untidy.cluster import Program, ProgramCluster
from tests.support.builders.whole_release import JOB, PAUSES, stack
from tests.support.simulator.executor import FakeVolumes
from tests.support.simulator.host import ImageBehaviour
from tests.support.simulator.loop import run

PATH = "/var/lib/postgresql/data"
DATA = {"volumes": [f"data:{PATH}"]}
CHECKED = {"healthcheck": {"test": ["CMD", "true"]}}
AFTER_DATABASE = {"depends_on": {"db": {"condition": "service_healthy"}}}
STAYS = 5
REVERTED = 6

BEHAVIOURS = {
    "refuses": ImageBehaviour(exits_after=1, exit_code=1, writes=False),
    "migrates": ImageBehaviour(exits_after=1, exit_code=1),
    "hangs": ImageBehaviour(start_seconds=1e6, writes=False),
    "unready": ImageBehaviour(start_seconds=1e6, exits_after=1, exit_code=1, writes=False),
    "slow": ImageBehaviour(start_seconds=20),
    "completes": ImageBehaviour(exits_after=0.5),
}


class Shop(ProgramCluster):
    """One node. The last word of an image's tag says what it does."""

    def __init__(self):
        super().__init__(dict.fromkeys(("db", "app"), Program()), nodes=1)
        self.node = self.simulated.nodes[0]
        self.host = self.node.host
        self.behaviours = dict(BEHAVIOURS)
        self.host.behaviour_of = lambda image: self.behaviours.get(image.rpartition("-")[2], ImageBehaviour())
        self.started = []
        self.host.watchers.append(lambda _, container: self.started.append(container.image))

    async def apply(self, text, code, *options):
        command = await self.run_on_file("apply", text, *options)
        assert command.exit_code == code, command.output
        return " ".join(command.output.split())

    async def until_check(self, text, seconds=20):
        """Deploy a file, and return in the middle of a slow check. Any further attempt of the version would write."""
        self.host.write_check_seconds = seconds
        await self.apply(text, 0, "--detach")
        for _ in range(30):
            await asyncio.sleep(1)
            if check := self.simulated.view.service_named("shop_db").write_check:
                break
        assert check.is_pending
        await asyncio.sleep(1)
        self.behaviours["refuses"] = BEHAVIOURS["migrates"]

    async def require_return(self):
        await asyncio.sleep(60)
        assert "db:1" in self.images()
        assert {image for volume in self.host.volumes.values() for image in volume.writers if "db" in image} == {"db:1"}
        assert self.simulated.view.service_named("shop_db").write_check is None

    async def require_stay(self):
        """Require that the old version hasn't started again, and that the new one is still restarted."""
        before = len(self.started)
        await asyncio.sleep(90)
        later = next(index for index, image in enumerate(self.started) if image.startswith("db:2"))
        assert "db:1" not in self.started[later:]
        assert len(self.started) > before

    def images(self):
        return [process.container.image for process in self.processes()]


def play(first, story):
    async def main():
        async with Shop().running() as shop:
            await shop.apply(first, 0)
            await asyncio.sleep(10)
            await story(shop)
            shop.simulated.require_no_violations()

    run(main())


def file(image, keys=None, top=None, **others):
    return stack(top, db=(image, DATA | (keys or {})), **others)


@pytest.mark.parametrize(
    "keys",
    [
        {},
        {"volumes": [f"/srv/db:{PATH}"]},
        {"volumes": [PATH]},
        {"restart": "no"},
        {"deploy": {"restart_policy": {"delay": "0s"}}},
    ],
    ids=["volume", "host folder", "anonymous volume", "no restarts", "immediate restarts"],
)
def test_a_version_that_wrote_nothing_returns_with_its_release_each_time(keys):
    def version(image, app):
        return file(image, {"restart": "always"} | keys, {"dialect": "compose"}, web=app)

    async def story(shop):
        plan = await shop.run_on_file("plan", version("db:2-refuses", "app:2"))
        assert "unless its node finds that it has written nothing" in " ".join(plan.output.split())
        for image in ("db:2-refuses", "db:3-refuses"):
            assert "opened" not in await shop.apply(version(image, "app:2"), REVERTED)
            await shop.require_return()
            assert shop.started.count(image) == 1
            assert sorted(shop.images()) == ["app:1", "db:1"]

    play(version("db:1", "app:1"), story)


def test_a_release_that_works_is_not_checked():
    async def story(shop):
        with mock.patch.object(FakeVolumes, "find_writes") as check:
            await shop.apply(file("db:2"), 0)
        check.assert_not_called()

    play(file("db:1"), story)


def test_the_writes_of_an_earlier_failed_version_count_after_its_tasks_are_forgotten():
    async def story(shop):
        for image in ("db:2-migrates", "db:3-refuses", "db:4-refuses"):
            assert "shop_db has files that have changed" in await shop.apply(file(image), STAYS)
            await shop.require_stay()

    play(file("db:1"), story)


def test_a_running_task_is_not_stopped_and_the_next_failed_version_returns_past_it():
    keys = CHECKED | {"x-stackd": {"update": {"progress_deadline": "20s"}}}

    async def story(shop):
        await shop.apply(file("db:2-hangs", keys), STAYS)
        await asyncio.sleep(30)
        assert shop.images() == shop.started[1:] == ["db:2-hangs"]
        await shop.apply(file("db:3-refuses", keys), REVERTED)
        await shop.require_return()

    play(file("db:1", keys), story)


@pytest.mark.parametrize(
    "keys",
    [{"volumes": ["data:/app/media"]}, {"deploy": {"mode": "global"}}, PAUSES, {"x-stackd": {"on_failure": "keep"}}],
    ids=["no database", "global", "pause", "keep"],
)
def test_other_services_stay_as_before(keys):
    async def story(shop):
        plan = await shop.run_on_file("plan", file("db:2-refuses", keys))
        assert "has written nothing" not in " ".join(plan.output.split())
        await shop.apply(file("db:2-refuses", keys), STAYS)
        await shop.require_stay()

    play(file("db:1", keys), story)


@pytest.mark.parametrize("are_members", [True, False])
def test_replicas_return_unless_they_are_members(are_members):
    def version(image):
        keys = {"deploy": {"replicas": 2}, "x-stackd": {} if are_members else {"update": {"members": "never"}}}
        return json.dumps(json.loads(file(image, keys)) | {"volumes": {"data": {"name": "data-{{.Task.Slot}}"}}})

    async def story(shop):
        await shop.apply(version("db:2-refuses"), STAYS if are_members else REVERTED)
        await (shop.require_stay() if are_members else shop.require_return())

    play(version("db:1"), story)


@pytest.mark.parametrize(
    ("keys", "old", "new", "reason"),
    [
        (JOB, "app:1-completes", "app:2-completes", "may have been migrated"),
        (JOB, "app:1-completes", "app:1-completes", ""),
        (JOB | AFTER_DATABASE, "app:1-completes", "app:2-completes", ""),
        (DATA, "app:1", "app:2", "may share its data"),
        (DATA | {"x-stackd": {"stops_before": []}}, "app:1", "app:1", ""),
        ({"volumes": ["data:/backup:ro"]}, "app:1-reader", "app:2-reader", ""),
        (AFTER_DATABASE, "app:1", "app:2", ""),
    ],
    ids=["migration", "old migration", "waiting migration", "changed writer", "unchanged writer", "reader", "client"],
)
def test_another_service_rules_out_the_return_only_if_its_new_version_may_have_written(keys, old, new, reason):
    async def story(shop):
        shop.behaviours["reader"] = ImageBehaviour(writes=False)
        output = await shop.apply(file("db:2-unready", CHECKED, other=(new, keys)), STAYS if reason else REVERTED)
        assert reason in output
        await (shop.require_stay() if reason else shop.require_return())

    play(file("db:1", CHECKED, other=(old, keys)), story)


def test_a_version_that_wrote_beside_the_old_one_stays():
    def version(image, order):
        update = {"order": order, "monitor": "10s"}
        return file(image, {"volumes": [f"/srv/db:{PATH}"], "deploy": {"update_config": update}})

    async def story(shop):
        await shop.apply(version("db:2", "start-first"), 0, "--detach")
        await asyncio.sleep(3)
        assert shop.images() == ["db:1", "db:2"]
        assert "while its previous version still ran" in await shop.apply(version("db:3-refuses", "stop-first"), STAYS)
        await shop.require_stay()

    play(version("db:1", "stop-first"), story)


async def change_leader(shop):
    await shop.simulated.kill_manager()
    await asyncio.sleep(5)
    await shop.simulated.start_manager()


async def restart_daemon(shop):
    await shop.simulated.kill_agent(shop.node)
    shop.simulated.start_agent(shop.node)


async def reboot(shop):
    await shop.power_off(shop.host)
    shop.simulated.start_agent(shop.node)


async def push_a_writer(shop):
    await shop.apply(file("db:3-migrates"), STAYS)


async def resume(shop):
    await shop.run("service", "resume", "shop_db")


async def stop_and_start(shop):
    assert (await shop.run("stop", "shop_db")).exit_code == 0
    await shop.run("start", "shop_db")


async def run_a_command(shop):
    await shop.run("run", "--detach", "shop_db", "upgrade")
    await asyncio.sleep(3)
    assert "db:2-refuses" in shop.host.volumes["shop_data"].writers


@pytest.mark.parametrize("event", [change_leader, restart_daemon])
def test_restarts_stay_held_and_the_check_goes_on(event):
    async def story(shop):
        await shop.until_check(file("db:2-refuses"))
        await event(shop)
        await shop.require_return()

    play(file("db:1"), story)


@pytest.mark.parametrize("event", [reboot, push_a_writer, resume, stop_and_start, run_a_command])
def test_a_check_that_may_have_missed_a_write_counts_for_nothing(event):
    async def story(shop):
        await shop.until_check(file("db:2-refuses"))
        await event(shop)
        await shop.require_stay()

    play(file("db:1"), story)


@pytest.mark.parametrize("is_node_lost", [False, True])
def test_a_check_without_an_answer_ends(is_node_lost):
    async def story(shop):
        await shop.until_check(file("db:2-refuses"), seconds=1000)
        shop.node.cut_off(is_node_lost)
        await asyncio.sleep(50)
        assert "didn't answer in time" in str(await shop.problems())
        shop.node.cut_off(False)
        await shop.require_stay()

    play(file("db:1"), story)


@pytest.mark.parametrize("is_retried", [False, True])
def test_restarts_stay_held_while_the_revert_waits_for_a_dependency(is_retried):
    keys = {"depends_on": {"auth": {"condition": "service_healthy"}}, "x-stackd": {"stops_before": ["auth"]}}

    async def story(shop):
        await shop.until_check(file("db:2-refuses", keys, auth=("app:2", CHECKED)), seconds=3)
        await asyncio.sleep(10)
        assert shop.images() == ["app:1-slow"]
        if not is_retried:
            await shop.require_return()
            return
        await shop.apply(file("db:2-refuses", keys, auth=("app:1-slow", CHECKED)), STAYS)
        writers = shop.host.volumes["shop_data"].writers
        assert writers == sorted(writers)

    play(file("db:1", keys, auth=("app:1-slow", CHECKED)), story)


def test_restarts_go_on_if_another_failure_rules_out_the_revert():
    async def story(shop):
        shop.behaviours["late"] = ImageBehaviour(exits_after=4, exit_code=1)
        await shop.until_check(file("db:2-refuses", web=("app:2-late", PAUSES)))
        await shop.require_stay()

    play(file("db:1", web=("app:1", PAUSES)), story)


def test_a_node_that_could_take_no_baseline_keeps_the_failed_version():
    async def story(shop):
        with mock.patch.object(FakeVolumes, "take_baseline", return_value=None):
            await shop.apply(file("db:2-refuses"), STAYS)
        await shop.require_stay()

    play(file("db:1"), story)


def test_the_search_notices_a_wrong_verdict():
    assert replay("database early-crash crash early-crash") == {}
    with mock.patch.object(FakeVolumes, "find_writes", return_value=WriteVerdict.UNTOUCHED):
        assert "7: old code starts on newer data" in replay("database crash")
    with mock.patch.object(FakeVolumes, "find_writes", return_value=WriteVerdict.CHANGED):
        assert "7: down for data that nothing has written to" in replay("database early-crash")
