"""Tests of requests for logs, from the handler to the files of two nodes."""

import asyncio
from contextlib import aclosing, asynccontextmanager
from types import SimpleNamespace

import pytest

from stackd.agent.logs.archive import LogArchive
from stackd.agent.logs.search import NodeLogs
from stackd.agent.logs.streams import LogStreams
from stackd.api.control.logs import LogsRequest
from stackd.api.rpc.method import Caller
from stackd.base.errors import NotFound, Refused, Unavailable
from stackd.base.time import SECOND
from stackd.engine.state.values.user_limits import StackLimit
from stackd.manager.control.log_handlers import LogHandlers
from stackd.manager.core.watermark import Watermark
from stackd.manager.dispatcher.log_streams import LogStreamTable
from tests.support.builders.engine import TEST_USER, ToyCluster, settings
from tests.support.builders.task_logs import LoggedTask, WallClock, write_log


class LogNode:
    """The log streams of a node's agent, connected to the manager's end."""

    def __init__(self, directory, group):
        self.present = {}
        self.received = []
        self.is_connected = True
        self.archive = LogArchive(directory, WallClock())
        self.logs = LogStreamTable(LogStreams(NodeLogs(self, self.archive), self, group).handle)

    def runner(self, task_id):
        return self.present.get(task_id)

    def runners(self):
        return list(self.present.values())

    async def send(self, message):
        self.received.append(message)
        self.logs.on_message(message)

    async def remove(self, task):
        await self.archive.add(task.assignment, task)


class Shop:
    """A service with one task on each of two nodes, and two removed tasks on the first."""

    def __init__(self, directory, group):
        self.cluster = cluster = ToyCluster(nodes=2)
        cluster.run(wanted=settings(2))
        cluster.settle()
        self.nodes = {node: LogNode(directory / node, group) for node in ("node1", "node2")}
        self.first, self.second = self.nodes.values()
        for task in cluster.tasks():
            at = 5 if task.node_id == "node1" else 6
            lines = [(at, f"now {at}"), (at + 2, f"error {at + 2}")]
            self.nodes[task.node_id].present[task.id] = LoggedTask(task.id, write_log(directory / task.id, lines), lines)
        self.handlers = LogHandlers(SimpleNamespace(view=cluster.view, now=100 * SECOND, applied=Watermark(0)), self.session)

    def session(self, node_id):
        if not self.nodes[node_id].is_connected:
            raise Unavailable("manager.node.silent", "the node is not connected")
        return self.nodes[node_id]

    async def lines(self, name, caller=None, **options):
        responses = self.handlers.logs(LogsRequest(name=name, **options), caller or Caller(principal=TEST_USER))
        return [line async for block in responses for line in block]

    async def texts(self, name, caller=None, **options):
        return [line.line or line.warning for line in await self.lines(name, caller, **options)]


@asynccontextmanager
async def a_shop(directory):
    async with asyncio.TaskGroup() as group:
        shop = Shop(directory, group)
        await shop.first.remove(LoggedTask("oldest", lines=[(1, "error 1"), (2, "old 2")]))
        await shop.first.remove(LoggedTask("older", lines=[(3, "old 3")]))
        await shop.second.remove(LoggedTask("renamed", lines=[(4, "api 4")], service="shop_api", slot=0))
        yield shop


def story(test):
    """Run a coroutine as a test, with a `Shop`."""

    def run(tmp_path):
        async def main():
            async with a_shop(tmp_path) as shop:
                await test(shop)

        asyncio.run(main())

    return run


@story
async def test_service_logs_include_removed_tasks_in_time_order(shop):
    assert await shop.texts("shop_web") == ["error 1", "old 2", "old 3", "now 5", "now 6", "error 7", "error 8"]
    assert await shop.texts("shop_web", by_id=True) == ["now 5", "now 6", "error 7", "error 8"]


@story
async def test_logs_can_be_requested_for_a_stack_or_a_removed_service_or_task(shop):
    assert await shop.texts("shop", since_ns=3 * SECOND, until_ns=5 * SECOND) == ["old 3", "api 4", "now 5"]
    assert [(line.task, line.node, line.line) for line in await shop.lines("shop_api")] == [
        ("shop_api.host2", "host2", "api 4")
    ]
    assert await shop.texts("oldes") == ["error 1", "old 2"]
    assert await shop.texts("shop_api", follow=True) == ["api 4", "the service or task was removed"]
    for name in ("olde", "nobody", "", "../node1"):
        with pytest.raises(NotFound):
            await shop.texts(name)


@story
async def test_logs_prefer_a_removed_service_over_a_removed_stack_of_the_same_name(shop):
    await shop.first.remove(LoggedTask("t1", lines=[(1, "in the stack")], service="blog_db"))
    assert await shop.texts("blog") == ["in the stack"]
    await shop.second.remove(LoggedTask("t2", lines=[(1, "the service")], service="blog"))
    assert await shop.texts("blog") == ["the service"]


@story
async def test_nodes_send_only_the_log_lines_that_match_the_filter(shop):
    assert await shop.texts("shop", grep="^err") == ["error 1", "error 7", "error 8"]
    sent = [line[3] for one in (*shop.first.received, *shop.second.received) for line in getattr(one, "lines", ())]
    assert sorted(sent) == [b"error 1", b"error 7", b"error 8"]
    with pytest.raises(Refused, match="invalid search pattern"):
        await shop.texts("shop", grep="(")


@story
async def test_log_tail_limit_applies_to_all_removed_tasks_of_a_replica_together(shop):
    assert await shop.texts("shop_web", tail=2, until_ns=4 * SECOND) == ["old 2", "old 3"]
    assert await shop.texts("shop_web", tail=1) == ["old 3", "error 7", "error 8"]
    assert await shop.texts("shop_web", tail=1, grep="error|now 6") == ["error 1", "error 7", "error 8"]


@story
async def test_log_search_warns_about_a_disconnected_node_because_it_may_have_logs(shop):
    shop.second.is_connected = False
    assert await shop.texts("oldest") == ["node host2 is not connected", "error 1", "old 2"]
    with pytest.raises(NotFound) as caught:
        await shop.texts("shop_api")
    assert caught.value.hint.endswith("doesn't respond: host2")


@story
async def test_unreadable_log_gives_a_warning_and_hides_no_other(shop):
    (task,) = shop.second.present.values()
    task.files, task.lines = None, [OSError(5, "Input/output error")]
    assert await shop.texts("shop_web", grep="now") == ["cannot read the log: Input/output error", "now 5"]


@story
async def test_log_of_a_task_that_is_both_archived_and_still_present_is_read_once(shop):
    (task,) = shop.second.present.values()
    await shop.second.remove(task)
    assert await shop.texts("shop_web", grep="now") == ["now 5", "now 6"]


@story
async def test_following_logs_shows_removed_tasks_first_and_filters_new_lines(shop):
    request = LogsRequest(name="shop_web", follow=True, grep="error", tail=5)
    async with aclosing(shop.handlers.logs(request, Caller(principal=TEST_USER))) as blocks:
        lines = []
        while len(lines) < 3:
            lines += [line.line for line in await anext(blocks)]
    first, *others = lines
    assert (first, sorted(others)) == ("error 1", ["error 7", "error 8"])


@story
async def test_following_logs_stops_at_the_end_of_the_requested_time_range(shop):
    assert await shop.texts("shop_web", follow=True, grep="old 3", until_ns=100 * SECOND + 1) == ["old 3"]


@story
async def test_log_search_returns_everything_when_results_exceed_the_flow_control_windows(shop):
    for number in range(130):
        lines = [(10 + number + 200 * round_, "many") for round_ in range(10)]
        shop.first.present[f"t{number}"] = LoggedTask(f"t{number}", lines=lines)
    times = [line.at for line in await shop.lines("shop", grep="many")]
    assert (len(times), times) == (1300, sorted(times))


@story
async def test_user_limited_to_some_stacks_reads_only_their_logs_even_after_they_are_removed(shop):
    await shop.first.remove(LoggedTask("blog1", lines=[(1, "post")], service="blog_db"))
    blogger = Caller(principal=TEST_USER, limit=StackLimit(stacks=("blog",)))
    for name in ("blog", "blog_db", "blog1"):
        assert await shop.texts(name, blogger) == ["post"]
    for name in ("shop", "shop_web", shop.cluster.tasks()[0].id):
        with pytest.raises(Refused, match="limited to the stacks"):
            await shop.texts(name, blogger)
    for name in ("shop_api", "oldest", "web"):
        with pytest.raises(NotFound) as caught:
            await shop.texts(name, blogger)
        assert "shop" not in caught.value.hint
