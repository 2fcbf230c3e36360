"""When `self_heal` undoes changes by hand, and when it only reports them."""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager

import pytest
from msgspec.structs import replace

from stackd.api.control.service import STATUS
from stackd.api.rpc.method import Empty
from stackd.base.errors import SpecErrors
from stackd.base.formatting import format_time
from stackd.base.time import MINUTE, SECOND
from stackd.engine.admit import inputs
from stackd.engine.state.model import SpecRow
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values.source_previews import PreviewOrigin, PreviewSettings
from stackd.gitops.settings.file import read_settings
from stackd.manager.sources.deciding.drift_correction import repair_command
from stackd.spec.stack import Mount, MountType
from stackd.spec.stack.digest import spec_digest
from tests.support.builders.container_data import write_data
from tests.support.builders.gated_source import OPENS_SECONDS, GatedSource, window_setting
from tests.support.builders.live_manager import ANN, play
from tests.support.builders.planned_source import app

HEALS = "self_heal: 1m"
BY_HAND = {"principal": ANN.principal, "override": True}


class HealingSource(GatedSource):
    """A source whose loop can run, and whose services can be changed by hand."""

    async def changed(self):
        await asyncio.sleep(30)

    @asynccontextmanager
    async def watched(self):
        """Run the loop, as a leader does."""
        self.restart()
        loop = asyncio.ensure_future(self.poller.run())
        try:
            yield
        finally:
            loop.cancel()
            await asyncio.gather(loop, return_exceptions=True)

    async def run_for(self, seconds):
        async with self.watched():
            await asyncio.sleep(seconds)

    async def do(self, *commands):
        await self.manager.writer.execute(*commands)

    async def scale(self, name="shop_web", replicas=3):
        await self.do(inputs.ScaleService(name=name, replicas=replicas, **BY_HAND))

    async def edit(self, name="shop_web", **fields):
        service = self.manager.service(name)
        spec = self.manager.view.specs[service.spec].spec
        spec = replace(spec, container=replace(spec.container, **fields))
        staged = inputs.StageContent(specs=(SpecRow(digest=spec_digest(spec), spec=spec),))
        await self.do(staged, inputs.SetSpec(name=name, spec=spec_digest(spec), settings=service.settings, **BY_HAND))

    async def remove(self, name="shop_web"):
        await self.do(inputs.RemoveService(name=name, **BY_HAND))

    async def create(self, name, like):
        await self.do(inputs.CreateService(name=name, stack=like.stack, spec=like.spec, settings=like.settings, **BY_HAND))

    def replicas(self, name="shop_web"):
        return self.manager.service(name).settings.replicas

    def definitions(self):
        return {row.name: (row.spec, row.settings) for row in self.manager.view.services.values() if not row.removing}

    async def announcement(self, stack="shop"):
        problems = (await self.manager.calls.call(STATUS, Empty(), ANN)).problems
        return "".join(problem.why for problem in problems if (problem.kind, problem.subject) == ("by-hand", stack))

    def events(self, kind):
        return [event.message for event in self.manager.view.events_after(0) if event.kind == kind]


def with_source(story, settings=HEALS):
    async def main(manager):
        await story(await HealingSource(manager).start(settings))

    play(main)


def test_the_key_is_off_by_default_and_the_most_specific_place_wins():
    settings = read_settings(b"{self_heal: 1h30m, folders: {lab: {self_heal: off}}, stacks: {shop: {self_heal: 30s}}}")
    places = (("blog", "blog.yaml"), ("wiki", "lab/wiki.yaml"), ("shop", "lab/shop.yaml"))
    assert [settings.rules_for(*place).self_heal_ns for place in places] == [90 * MINUTE, 0, 30 * SECOND]
    assert not read_settings(b"{}").may_heal


@pytest.mark.parametrize("value", ["10", "0s", "true", "''", "1w", "-5m", "99999999999h"])
def test_a_value_that_is_no_positive_duration_is_an_error(value):
    with pytest.raises(SpecErrors, match="self_heal"):
        read_settings(f"self_heal: {value}".encode())


async def add_service(source):
    await source.create("shop_debug", source.manager.service("shop_web"))


async def recreate_service(source):
    await source.scale()
    service = source.manager.service("shop_web")
    await source.remove()
    await source.create("shop_web", service)


@pytest.mark.parametrize(
    "change",
    [
        HealingSource.scale,
        HealingSource.remove,
        add_service,
        recreate_service,
        lambda source: source.edit(image="v9"),
        lambda source: source.remove("db_web"),
        lambda source: source.scale("db_web", 0),
    ],
)
def test_a_change_is_undone_after_its_time_and_not_before(change):
    async def story(source):
        before = source.definitions()
        await change(source)
        await source.run_for(55)
        assert source.definitions() != before
        await source.run_for(10)  # a new leader keeps the time
        assert source.definitions() == before
        await source.run_for(200)
        assert (len(source.events("stack.drifted")), len(source.events("stack.healing"))) == (1, 1)
        assert await source.announcement() == ""

    with_source(story)


def test_only_stacks_with_the_key_heal_and_the_time_starts_when_they_get_it():
    async def story(source):
        await source.scale()
        await source.scale("blog_web")
        await source.run_for(200)
        await source.change("stacks: {shop: {self_heal: 1m}}")
        await source.run_for(55)
        assert source.replicas() == 3
        await source.run_for(10)
        assert (source.replicas(), source.replicas("blog_web"), await source.announcement("blog")) == (1, 3, "")

    with_source(story, "{}")


def test_a_second_change_starts_the_time_again_and_a_neighbours_commit_does_not():
    async def story(source):
        async with source.watched():
            await source.scale()
            await asyncio.sleep(50)
            await source.scale(replicas=4)
            await asyncio.sleep(3)
            due = source.manager.view.stacks["shop"].healing.due
            assert await source.announcement() == f"self_heal undoes them at {format_time(due)}"
            await source.change(blog=app("v2"))
            await asyncio.sleep(35)
            assert source.replicas() == 4
            await asyncio.sleep(7)
            assert source.replicas() == 1

    with_source(story)


@pytest.mark.parametrize("ending", ["by hand", "key", "sync"])
def test_the_announcement_ends_with_the_drift_or_the_key(ending):
    async def story(source):
        await source.scale()
        await source.run_for(5)
        if ending == "by hand":
            await source.scale(replicas=1)
        elif ending == "key":
            await source.change("self_heal: off")
        else:
            await source.sync()
        await source.run_for(100)
        assert (await source.announcement(), source.events("stack.healing")) == ("", [])

    with_source(story)


def test_healing_waits_for_the_window():
    async def story(source):
        await source.change(f"{HEALS}\n{window_setting(source.manager.clock.now())}")
        await source.scale()
        await source.run_for(OPENS_SECONDS - 100)
        assert source.replicas() == 3
        assert (await source.announcement()).endswith("when a deployment window opens")
        await source.run_for(100)
        assert (source.replicas(), len(source.events("stack.drifted"))) == (1, 1)

    with_source(story)


async def needs_approval(source):
    await source.change(f"{HEALS}\napproval: manual")
    await source.scale()


async def source_needs_approval(source):
    changed = replace(source.manager.view.sources["main"], needs_approval=True)
    await source.do(inputs.PutSource(source=changed, principal=ANN.principal, with_credentials=True))
    await source.scale()


async def fix_waits(source):
    await source.change(f"{HEALS}\n{window_setting(source.manager.clock.now())}", shop=app("v2"))
    await source.edit(image="v2")


async def git_is_down(source):
    await source.scale()
    source.is_reachable = False


async def stopped(source):
    await source.scale()
    await source.do(inputs.SetStopped(services=("shop_web",), stopped=True, principal=ANN.principal))


async def paused(source):
    await source.edit(image="v9")
    await source.do(inputs.PauseService(name="shop_web", principal=ANN.principal))


async def rolled_back_and_restarted(source):
    await source.change(shop=app("v2"))
    await source.do(inputs.RollbackService(name="shop_web", **BY_HAND))
    await asyncio.sleep(20)
    await source.do(inputs.ForceUpdate(name="shop_web", principal=ANN.principal))


async def rolled_back_to_another_change(source):
    for image in ("v8", "v9"):
        await source.edit(image=image)
        await asyncio.sleep(20)
    await source.do(inputs.RollbackService(name="shop_web", **BY_HAND))


async def repaired_release(source):
    keys = "deploy: {placement: {constraints: [node.labels.typo == x]}, update_config: {failure_action: pause}}"
    await source.change(shop=app("v2", keys))
    await source.scale(replicas=0)


async def fail(source):
    for task in source.manager.tasks():
        if task.desired is TaskState.RUNNING:
            status = replace(source.manager.view.status_of(task.id), state=TaskState.FAILED, error="exit 1")
            await source.manager.submit(inputs.ReportTasks(node_id=task.node_id, statuses=(status,)))


async def repaired_after_scaling(source):
    await source.scale()
    await asyncio.sleep(20)
    await fail(source)
    await source.edit(image="v9")


async def repaired_after_another_change(source):
    await source.edit(image="v8")
    await asyncio.sleep(20)
    await fail(source)
    await source.edit(image="v9")


async def upgraded_database(source):
    await source.edit("db_web", image="v2")


async def other_volume(source):
    await source.edit(mounts=(Mount(type=MountType.VOLUME, source="uploads", target="/uploads"),))


async def second_database(source):
    await source.create("db_second", source.manager.service("db_web"))


async def removed_job(source):
    await source.change(shop=app("v1") + "  setup: {image: v1, deploy: {mode: replicated-job, replicas: 0}}\n")
    await source.remove("shop_setup")


@pytest.mark.parametrize(
    ("change", "stack", "reason"),
    [
        (needs_approval, "shop", "changes to the stack need an approval"),
        (source_needs_approval, "shop", "changes to the stack need an approval"),
        (fix_waits, "shop", "a newer version of the stack is waiting"),
        (git_is_down, "shop", "source main has an error"),
        (stopped, "shop", "shop_web is stopped"),
        (paused, "shop", "the update of shop_web is paused"),
        (rolled_back_and_restarted, "shop", "shop_web was rolled back, or was failing before the change"),
        (rolled_back_to_another_change, "shop", "shop_web was rolled back"),
        (repaired_after_scaling, "shop", "shop_web was rolled back, or was failing before the change"),
        (repaired_after_another_change, "shop", "shop_web was rolled back, or was failing before the change"),
        (repaired_release, "shop", "the stack's release has not converged"),
        (upgraded_database, "db", "db_web would start on data that a later version has opened"),
        (other_volume, "shop", "a data mount of shop_web would change"),
        (lambda source: source.scale("db_web"), "db", "a replica of db_web that has data would be removed or moved"),
        (second_database, "db", "a replica of db_second that has data would be removed or moved"),
        (removed_job, "shop", "the job shop_setup would have to run"),
    ],
)
def test_drift_is_only_reported_with_the_reason(change, stack, reason):
    async def story(source):
        async with source.watched():
            await asyncio.sleep(1)
            await change(source)
            changed = source.definitions()
            await asyncio.sleep(200)
        assert source.definitions() == changed
        assert await source.announcement(stack) == f"self_heal leaves them, because {reason}"

    with_source(story)


def test_a_rollback_no_longer_counts_after_the_next_release():
    async def story(source):
        await rolled_back_and_restarted(source)
        await source.change(shop=app("v3"))
        await source.scale()
        await source.run_for(65)
        assert source.replicas() == 1

    with_source(story)


@pytest.mark.parametrize("is_suspension", [False, True])
def test_the_whole_time_is_announced_again_after_a_stop_or_a_suspension(is_suspension):
    def interrupt(begins):
        if is_suspension:
            return inputs.SuspendSource(name="main", principal=ANN.principal, resume=not begins)
        return inputs.SetStopped(stacks=("shop",), stopped=begins, principal=ANN.principal)

    async def story(source):
        await source.scale()
        await source.run_for(30)
        await source.do(interrupt(True))
        await (asyncio.sleep if is_suspension else source.run_for)(100)
        assert "undoes" not in await source.announcement()
        await source.do(interrupt(False))
        await source.run_for(55)
        assert source.replicas() == 3
        await source.run_for(10)
        assert source.replicas() == 1

    with_source(story)


@pytest.mark.parametrize("command", [HealingSource.remove, stopped])
def test_a_command_that_overtakes_the_repair_cancels_it(command):
    async def story(source):
        await source.scale()
        await source.run_for(5)
        view = source.manager.view
        repair = replace(repair_command(view, "main"), heals=view.stacks["shop"].healing.digest)
        await command(source)
        assert (await source.manager.writer.submit(repair)).code == "source.changing"

    with_source(story)


def test_a_refused_repair_is_reported_and_not_tried_again():
    async def story(source):
        await source.change(shop=app("v1", "ports: ['8080:80']"))
        service = source.manager.service("shop_web")
        await source.remove()
        await asyncio.sleep(20)
        await source.create("other_web", replace(service, stack="other"))
        await source.run_for(100)
        assert "because the repair was refused" in await source.announcement()
        assert "8080" in await source.announcement()
        await source.run_for(300)
        assert (len(source.events("stack.drifted")), source.events("stack.healing")) == (2, [])

    with_source(story)


def test_the_preview_of_a_pull_request_never_heals():
    async def story(manager):
        origin = PreviewOrigin(parent="main", number=7, id="abc123", settings=PreviewSettings(hosts=("pr-{number}.test",)))
        source = await HealingSource(manager, "main-pr-7").add(environment="preview", suffix="-pr-7", preview_of=origin)
        source.variables = origin.variables
        await source.push({"shop.yaml": app(), ".stackd.yaml": HEALS})
        await asyncio.sleep(20)
        await source.scale("shop-pr-7_web", 0)
        await source.run_for(200)
        assert source.replicas("shop-pr-7_web") == 0

    play(story)


def test_change_stays_if_undoing_it_would_lose_the_data_in_a_container():
    async def story(source):
        await source.edit(env=("LOG=debug",))
        await write_data(source.manager)
        before = source.definitions()
        await source.run_for(180)
        assert source.definitions() == before
        assert "shop_web would lose the data in its container" in await source.announcement()

    with_source(story)
