"""Tests that the plan of each dashboard action says what the action does, and that the action runs only as planned."""

import asyncio
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from stackd.api.rpc.router import RpcRouter
from stackd.base.errors import Refused
from stackd.base.time import HOUR
from stackd.engine.admit.inputs import ForceUpdate, RemoveService, ScaleService, StartRun, StopRun, SuspendSource
from stackd.engine.admit.precondition import Precondition, StalePlan, Subject
from stackd.engine.state.sources.reasons import sync_error
from stackd.engine.state.values import SYSTEM
from stackd.engine.state.values.user_limits import StackLimit
from stackd.manager.control.build import Control
from stackd.manager.control.handlers import ManagerIdentity
from stackd.web.actions import ACTIONS, ActionParams, action_call, plan_action
from tests.support.builders.live_manager import ANN, NODE, at_once, play
from tests.support.builders.planned_source import PlannedSource, app

pytestmark = pytest.mark.slow

JOB = "  report: {image: 'app:1', deploy: {mode: replicated-job}, x-stackd: {run: {schedule: by-hand}}}\n"
SLOW = "deploy: {replicas: 2, update_config: {delay: 1h}}"
CLOSED = "windows: [{days: sun, from: '03:17', to: '03:27'}]"
PLANS = {
    "scale": "tasks: 2 started, 0 stopped",
    "restart": "downtime",
    "rollback": "image: app:2 -> app:1",
    "pause": "paused",
    "resume": "1 started, 1 stopped",
    "run": "1 started",
    "stop": "tasks: 0 started, 1 stopped",
    "start": "tasks: 1 started, 0 stopped",
    "sync": "app:3",
    "prune": "- remove stack shop",
    "follow": "app:3",
    "retry": "app:2",
    "approve": "app:3",
    "hasten": "app:3",
    "revision": "~ shop_web image: app:2 -> app:1",
    "release": "~ shop_web image: app:2 -> app:1",
    "drain": "tasks: 0 started, 1 stopped",
    "activate": "tasks: 1 started, 0 stopped",
}


class Dashboard:
    """The dashboard's calls to a manager with the source `main`."""

    def __init__(self, manager):
        self.manager, self.source, self.caller = manager, PlannedSource(manager), ANN
        self.params = ActionParams(service="shop_web", source="main", node="host1", value=3)
        sources = SimpleNamespace(
            sync_now=lambda _name, insist, **options: self.source.sync(**options),
            last_polls=dict,
            sources_in_grace=set,
            healing_delay=lambda _stack: 0,
        )
        identity = ManagerIdentity(node_id=NODE, version="1", data_dir="", pid=1)
        unused = dict.fromkeys(("session_of", "node_idle", "stop"))
        control = Control(
            identity=identity,
            writer=manager.writer,
            sealer=manager.key,
            sources=sources,
            off_loop=at_once,
            planner=self.source.planner,
            **unused,
        )
        self._router = RpcRouter(control.handlers)

    def call(self, method, request):
        return self._router.call(method, request, self.caller)

    def plan(self, action):
        return plan_action(self, action, self.params)

    async def run(self, action, plan=None):
        plan = plan or await self.plan(action)
        await self.call(*action_call(action, replace(self.params, plan=plan.digest)))

    async def ready_for(self, action):
        """Deploy two releases, and bring the cluster into a state in which the action has an effect."""
        source = await self.source.add()
        for image in ("app:1", "app:2"):
            source.commit({"shop.yaml": app(image, SLOW * (action in ("pause", "resume"))) + JOB})
            await source.sync()
            await asyncio.sleep(20)
        if opposite := {"resume": "pause", "start": "stop", "retry": "revision", "activate": "drain"}.get(action):
            await self.run(opposite)
            await asyncio.sleep(20)
        if action == "follow":
            await self.manager.writer.execute(SuspendSource(name="main", principal=SYSTEM))
        if action in ("sync", "approve", "hasten", "prune", "follow"):
            source.commit({"shop.yaml": None if action == "prune" else app("app:3"), "README.md": "ops"})
        if action in ("approve", "hasten"):
            await source.add(needs_approval=True)
            await source.sync()
            self.params = replace(self.params, commit=(await source.snapshot()).label)
        if action == "release":
            self.params = ActionParams(stack="shop", commit="1")
        if action == "run":
            self.params = replace(self.params, service="shop_report")
        return self

    def before_write(self, change, *, skip=0):
        """Call `change` once, after the last plan and just before a conditional write enters the writer's queue."""
        writer, seen = self.manager.writer, []
        submit_all = writer.submit_all

        async def late(inputs, precondition=None):
            seen.extend([inputs] if precondition else [])
            if len(seen) > skip:
                writer.submit_all = submit_all
                await change()
            return await submit_all(inputs, precondition)

        writer.submit_all = late

    def scale(self, replicas=2, name="shop_web"):
        return self.manager.writer.execute(ScaleService(name=name, replicas=replicas, principal=SYSTEM, override=True))


@pytest.mark.parametrize("action", sorted(ACTIONS))
def test_action_does_nothing_if_its_effect_changes_just_before_the_write_and_runs_with_the_new_plan(action):
    async def story(manager):
        dashboard = await Dashboard(manager).ready_for(action)
        versions = [manager.view.version]
        plan = await dashboard.plan(action)
        assert (PLANS[action] in "\n".join(plan.lines), manager.view.version) == (True, versions[0])

        async def change():
            if action == "run":
                await manager.writer.execute(*(kind(name="shop_report", principal=SYSTEM) for kind in (StartRun, StopRun)))
            elif action == "prune":
                await manager.writer.execute(RemoveService(name="shop_report", principal=SYSTEM, override=True))
            else:
                await dashboard.scale(4)
            await asyncio.sleep(20)
            versions.append(manager.view.version)

        dashboard.before_write(change)
        with pytest.raises(Refused) as refusal:
            await dashboard.run(action, plan)
        assert (refusal.value.code, manager.view.version) == ("plan.stale", versions[1])
        await dashboard.run(action)
        assert manager.view.version > versions[1]

    play(story)


@pytest.mark.parametrize("action", ["release", "revision", "rollback", "restart", "run", "retry", "follow"])
def test_second_confirmation_of_a_dialog_says_that_it_is_done_and_does_nothing(action):
    async def story(manager):
        dashboard = await Dashboard(manager).ready_for(action)
        if action == "release":
            await dashboard.source.push({"shop.yaml": app("app:3") + JOB})
            await asyncio.sleep(20)
            dashboard.params = ActionParams(stack="shop")
        if action == "revision":
            first = min(manager.view.revisions.values(), key=lambda revision: revision.created_at)
            dashboard.params = ActionParams(source="main", commit=first.id)
        plan = await dashboard.plan(action)
        dashboard.params = replace(dashboard.params, origin=plan.origin)
        if action == "release":
            assert plan.release == 2
            dashboard.params = replace(dashboard.params, commit="2")

        outcomes = await asyncio.gather(dashboard.run(action, plan), dashboard.run(action, plan), return_exceptions=True)
        assert sorted(isinstance(outcome, Refused) for outcome in outcomes) == [False, True]
        await asyncio.sleep(60)
        version = manager.view.version
        for attempt in (dashboard.plan(action), dashboard.run(action, plan)):
            with pytest.raises(Refused, match="already"):
                await attempt
        assert manager.view.version == version

    play(story)


def test_rollback_is_refused_if_the_stack_has_got_another_release_since_its_dialog_opened():
    async def story(manager):
        dashboard = await Dashboard(manager).ready_for("release")
        dashboard.params = replace(dashboard.params, origin=(await dashboard.plan("release")).origin)
        await dashboard.source.push({"shop.yaml": app("app:3") + JOB})
        with pytest.raises(Refused, match="shop has got another release"):
            await dashboard.run("release")

    play(story)


def test_resuming_keeps_a_rollback_and_only_the_retry_ends_it():
    async def story(manager):
        dashboard = await Dashboard(manager).ready_for("retry")
        before = manager.service("shop_web").spec
        with pytest.raises(Refused, match="syncing already"):
            await dashboard.run("follow")
        await manager.writer.execute(SuspendSource(name="main", principal=SYSTEM))
        with pytest.raises(Refused, match="suspended"):
            await dashboard.run("retry")
        await dashboard.run("follow")
        assert (manager.view.sources.get("main").suspension, dashboard.source.images()["shop"]) == (None, "app:1")
        assert "stay rolled back" not in str((await dashboard.plan("retry")).lines)
        await dashboard.run("retry")
        assert (manager.view.sources.get("main").hold, manager.service("shop_web").spec != before) == (None, True)

    play(story)


def test_deploying_one_stack_now_leaves_the_other_waiting_for_its_window():
    async def story(manager):
        dashboard = Dashboard(manager)
        source = await dashboard.source.add()
        await source.push({"shop.yaml": app("app:1"), "blog.yaml": app("app:1")})
        await asyncio.sleep(20)
        await source.push({".stackd.yaml": CLOSED, "shop.yaml": app("app:2"), "blog.yaml": app("app:2")})
        dashboard.params = ActionParams(source="main", stack="shop", commit=(await source.snapshot()).label)
        await dashboard.run("hasten")
        await source.sync()
        assert source.images() == {"shop": "app:2", "blog": "app:1"}

    play(story)


def test_change_that_leaves_the_effect_as_it_was_needs_no_new_review():
    async def story(manager):
        dashboard = await Dashboard(manager).ready_for("run")
        before = manager.service("shop_report").iteration
        dashboard.before_write(dashboard.scale)
        await dashboard.run("run")
        assert manager.service("shop_report").iteration == before + 1

    play(story)


def test_precondition_sees_a_command_that_was_queued_at_the_same_time():
    async def story(manager):
        dashboard = await Dashboard(manager).ready_for("restart")
        precondition = Precondition.of(manager.view, Subject(stacks=("shop",)))
        restart = manager.writer.submit_all([ForceUpdate(name="shop_web", principal=SYSTEM)], precondition)
        first, refused, last = await asyncio.gather(dashboard.scale(2), restart, dashboard.scale(3), return_exceptions=True)
        assert (first, type(refused), last) == (None, StalePlan, None)

    play(story)


@pytest.mark.parametrize("what", ["commit", "tag", "service"])
def test_sync_deploys_nothing_and_reports_no_error_after_a_change_while_it_reads_the_source(what):
    async def story(manager):
        dashboard = await Dashboard(manager).ready_for("sync")
        manager.registry["app:3"] = "sha256:" + "a" * 64
        revisions = len(manager.view.revisions)

        async def change():
            if what == "commit":
                dashboard.source.commit({"shop.yaml": app("app:4")})
            elif what == "tag":
                manager.registry["app:3"] = "sha256:" + "b" * 64
                await asyncio.sleep(600)
            else:
                await dashboard.scale()

        dashboard.before_write(change, skip=int(what == "service"))
        with pytest.raises(StalePlan):
            await dashboard.run("sync")
        assert (len(manager.view.revisions), sync_error(manager.view.source_statuses.get("main")).message) == (revisions, "")

    play(story)


def test_restart_of_a_stack_leaves_out_its_jobs_and_stopped_services():
    async def story(manager):
        dashboard = await Dashboard(manager).ready_for("start")
        dashboard.params = ActionParams(stack="shop")
        with pytest.raises(Refused, match="only jobs and stopped services"):
            await dashboard.plan("restart")
        dashboard.source.commit({"shop.yaml": app("app:2") + JOB + "  a: {image: a}\n  b: {image: b}\n"})
        await dashboard.source.sync()
        await asyncio.sleep(20)
        before = {row.name: row.spec for row in manager.view.services.values()}
        assert [one for one in (await dashboard.plan("restart")).lines if "~" in one] == ["~ shop_a", "~ shop_b"]
        await dashboard.run("restart")
        assert {name for name, spec in before.items() if manager.service(name).spec != spec} == {"shop_a", "shop_b"}

    play(story)


def test_source_with_a_broken_commit_can_be_resumed():
    async def story(manager):
        dashboard = await Dashboard(manager).ready_for("sync")
        await manager.writer.execute(SuspendSource(name="main", principal=SYSTEM))
        dashboard.source.commit({"shop.yaml": app(more="replcas: 1")})
        assert "replcas" in str((await dashboard.plan("follow")).lines)
        await dashboard.run("follow")
        assert manager.view.sources.get("main").suspension is None

    play(story)


def test_resuming_a_source_that_has_moved_on_retries_no_held_stack():
    async def story(manager):
        dashboard = await Dashboard(manager).ready_for("retry")
        await dashboard.source.push({"blog.yaml": app()})
        with pytest.raises(Refused, match="syncing already"):
            await dashboard.run("follow")
        await dashboard.source.sync()
        assert dashboard.source.images()["shop"] == "app:1"

    play(story)


def test_plan_of_a_sync_names_no_stack_outside_the_users_limit():
    async def story(manager):
        dashboard = await Dashboard(manager).ready_for("sync")
        dashboard.source.commit({"blog.yaml": app()})
        dashboard.caller = replace(ANN, limit=StackLimit(stacks=("shop",)))
        text = str((await dashboard.plan("sync")).lines)
        assert ("shop_web" in text, "blog" in text) == (True, False)

    play(story)


def test_sync_deploys_mounted_files_and_leaves_the_stacks_that_its_plan_says_must_wait():
    async def story(manager):
        dashboard = await Dashboard(manager).ready_for("sync")
        blog = {
            "blog.yaml": app(more="volumes: ['./site:/site:ro'], secrets: [key]") + "secrets: {key: {file: ./key}}",
            "key": "hunter2",
            "site/index.html": "hello",
        }
        dashboard.source.commit(blog | {".stackd.yaml": "stacks: {shop: {approval: manual}}"})
        spec = manager.service("shop_web").spec
        assert (
            "not yet: shop is waiting for approval; run `stackd approve main` to deploy it"
            in (await dashboard.plan("sync")).lines
        )
        await dashboard.run("sync")
        assert ("blog" in manager.view.stacks, manager.service("shop_web").spec) == (True, spec)

    play(story)


def test_sync_after_staging_plans_the_promoted_commit_and_not_the_one_that_waits():
    async def story(manager):
        dashboard = Dashboard(manager)
        staging = await PlannedSource(manager, "staging").add(environment="staging", suffix="-staging")
        production = await dashboard.source.add(environment="production", after="staging", after_time_ns=HOUR)
        production.commits = staging.commits
        staging.commit({".env.staging": "", ".env.production": "", ".stackd.yaml": "promote: commit"})
        with pytest.raises(Refused, match="no commit has passed staging"):
            await dashboard.plan("sync")
        await staging.push({"shop.yaml": app("app:1")})
        await asyncio.sleep(4000)
        await production.sync()
        await staging.push({"shop.yaml": app("app:2")})
        await dashboard.scale()
        assert "app:2" not in str((await dashboard.plan("sync")).lines)
        await dashboard.run("sync")
        assert manager.service("shop_web").settings.replicas == 1

    play(story)


@pytest.mark.parametrize("mode", ["replicated", "global"])
def test_activation_is_refused_if_a_new_stack_would_start_on_the_node(mode):
    async def story(manager):
        dashboard = await Dashboard(manager).ready_for("activate")
        other = await PlannedSource(manager, "other").add()
        other.commit({"blog.yaml": app(more=f"deploy: {{mode: {mode}}}")})
        dashboard.before_write(other.sync)
        with pytest.raises(StalePlan):
            await dashboard.run("activate")

    play(story)
