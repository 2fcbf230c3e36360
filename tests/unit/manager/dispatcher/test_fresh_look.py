"""Before a planned step, the nodes look at the tasks that it replaces, and at no others."""

from __future__ import annotations

import asyncio

import pytest

from stackd.api.agent.layers import LOOKS_ON_REQUEST_FEATURE, LookReport, TaskFinding
from stackd.api.agent.messages import LOOK_AT_TASKS
from stackd.api.control.plans import PLAN_NODE_LOSS, PlanNodeLossRequest
from stackd.api.control.releases import PREVIEW_STACK_ROLLBACK, ROLLBACK_STACK, RollbackStackRequest
from stackd.api.control.service import ROLLBACK, SCALE, UPDATE, NameRequest, ScaleRequest, UpdateRequest
from stackd.base.errors import StackdError, Unavailable
from stackd.manager.deploy.data_paths.inspector import PathInspector
from stackd.manager.dispatcher.fresh_look import LIMIT_SECONDS
from stackd.manager.sources.deciding.deployer import SourceDeployer
from tests.support.builders.container_data import DATABASE, report_running, upgrade_node, write_data
from tests.support.builders.gated_source import GatedSource
from tests.support.builders.live_manager import ANN, FakeAgentSession, LiveManager, at_once, play
from tests.support.builders.planned_source import app
from tests.support.builders.spec import load


class LookingNode(FakeAgentSession):
    """A node whose task of `shop_web` has `written` something since the last routine scan. Its statuses trail its answers."""

    def __init__(self, manager):
        super().__init__()
        self._manager = manager
        self._reports = []
        self.written = ()
        self.is_silent = False
        self.looked_at = []

    @property
    def queries(self):
        return self

    async def ask(self, query, request, seconds=0.0):
        if query is not LOOK_AT_TASKS:
            raise Unavailable("manager.node.silent", "the node does not support this request")
        view = self._manager.view
        self.looked_at += (view.services.get(view.tasks.get(task).service_id).name for task in request.tasks)
        if self.is_silent:
            await asyncio.sleep(3600)
        self._reports.append(asyncio.create_task(self._report_later()))
        own = {task.id for task in self._manager.tasks()}
        return LookReport(findings=tuple(TaskFinding(task=task, outside_data=self.written) for task in own & {*request.tasks}))

    async def _report_later(self):
        await asyncio.sleep(0.1)
        await report_running(self._manager, outside_data=self.written)


class LookingSource(GatedSource):
    def deployer(self):
        paths = PathInspector(lambda: self.manager.view, self.manager.logs.session)
        return SourceDeployer(self.manager.writer, self.manager.key, tags=self._tags, off_loop=at_once, paths=paths)


def shop(image):
    return load(f"services: {{web: {{image: '{image}'}}, worker: {{image: 'worker:1'}}}}", name="shop").spec


def with_node(story, *, is_old=False):
    manager = LiveManager()
    manager.logs = node = LookingNode(manager)

    async def main(manager):
        await upgrade_node(manager, *([] if is_old else [LOOKS_ON_REQUEST_FEATURE]))
        await story(manager, node)

    play(main, manager)


async def deploy_twice(manager, node):
    for image in ("shop:0", "shop:1"):
        await manager.apply(shop(image))
        await asyncio.sleep(60)
    node.looked_at.clear()
    node.written = (DATABASE,)


@pytest.mark.parametrize(
    "step",
    [
        lambda manager: manager.apply(shop("shop:2")),
        lambda manager: manager.calls.call(UPDATE, UpdateRequest(name="shop_web", image="shop:2"), ANN),
        lambda manager: manager.calls.call(SCALE, ScaleRequest(name="shop_web", replicas=2), ANN),
    ],
)
def test_step_asks_about_a_write_that_no_routine_scan_has_seen(step):
    async def story(manager, node):
        await deploy_twice(manager, node)
        with pytest.raises(StackdError, match="keeps the database"):
            await step(manager)
        assert node.looked_at == ["shop_web"]

    with_node(story)


@pytest.mark.parametrize(
    ("method", "request_"),
    [
        (UPDATE, UpdateRequest(name="shop_web", force=True)),
        (ROLLBACK, NameRequest(name="shop_web")),
        (ROLLBACK_STACK, RollbackStackRequest(stack="shop")),
        (PREVIEW_STACK_ROLLBACK, RollbackStackRequest(stack="shop")),
        (PLAN_NODE_LOSS, PlanNodeLossRequest(node="host1", drain=True)),
    ],
)
def test_step_that_is_never_held_knows_of_that_write_too(method, request_):
    async def story(manager, node):
        await deploy_twice(manager, node)
        running = max(manager.tasks(), key=lambda task: task.version)
        await manager.calls.call(method, request_, ANN)
        assert manager.view.status_of(running.id).outside_data == (DATABASE,)

    with_node(story)


def test_unchanged_apply_looks_at_nothing():
    async def story(manager, node):
        await deploy_twice(manager, node)
        await manager.apply(shop("shop:1"))
        assert not node.looked_at

    with_node(story)


def test_apply_passes_as_soon_as_the_data_has_gone():
    async def story(manager, node):
        await manager.apply(shop("shop:1"))
        await write_data(manager)
        assert (await manager.apply(shop("shop:2"))).changed

    with_node(story)


@pytest.mark.parametrize("is_old", [False, True])
def test_silent_or_old_node_neither_asks_nor_blocks_but_its_last_finding_counts(is_old):
    async def story(manager, node):
        node.is_silent = True
        await deploy_twice(manager, node)
        began = asyncio.get_running_loop().time()
        assert (await manager.apply(shop("shop:2"))).changed
        assert asyncio.get_running_loop().time() - began < (0 if is_old else LIMIT_SECONDS) + 0.5
        await write_data(manager)
        with pytest.raises(StackdError, match="keeps the database"):
            await manager.apply(shop("shop:3"))

    with_node(story, is_old=is_old)


def test_source_looks_once_for_a_commit_and_not_for_later_polls():
    async def story(manager, node):
        source = await LookingSource(manager).start()
        await source.poll()
        assert not node.looked_at
        node.written = (DATABASE,)
        await source.change(shop=app("v2"))
        assert "keeps the database" in source.error.message
        await source.poll()
        assert node.looked_at == ["shop_web"]

    with_node(story)


def test_stack_that_waits_for_its_window_is_looked_at_when_that_opens():
    async def story(manager, node):
        source = await LookingSource(manager).start()
        await source.change(source.window, shop=app("v2"))
        assert not node.looked_at
        node.written = (DATABASE,)
        await asyncio.sleep(3600)
        await source.poll()
        assert "keeps the database" in source.error.message
        assert source.images()["shop"] == "v1"

    with_node(story)
