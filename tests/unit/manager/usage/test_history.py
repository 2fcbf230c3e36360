"""The leader's answers about the history that two nodes have in their files."""

import asyncio

import pytest

from stackd.agent.usage.history import NodeHistory
from stackd.api.agent.messages import FromAgent, FromManager
from stackd.api.agent.usage_history import KEEPS_HISTORY_FEATURE
from stackd.api.control.stats import StatsHistoryRequest
from stackd.api.control.usage_history import UsageHistoryRequest
from stackd.api.rpc import codec
from stackd.api.rpc.method import Caller
from stackd.base.errors import NotFound, Unavailable
from stackd.base.time import DAY, HOUR, MINUTE
from stackd.engine.state.values.user_limits import StackLimit
from stackd.manager.control.usage_history import UsageHistoryHandlers
from stackd.manager.usage import history as collecting
from stackd.usage_history.files import HistoryFiles
from stackd.usage_history.frames import Frame
from tests.support.builders.engine import TEST_USER, ToyCluster, settings
from tests.support.builders.usage_history import WEB, a_usage, an_event

ADMIN = Caller(principal=TEST_USER)
ROUTE = "r shop shop_web shop.test"


class Leader:
    """Stands in for the writer of a cluster that has existed for two hours, and for its sessions."""

    def __init__(self, directory, features=(KEEPS_HISTORY_FEATURE,)):
        cluster = ToyCluster(nodes=2, checked=False)
        cluster.run(wanted=settings(2))
        cluster.settle()
        self.cluster = cluster
        self.features = features
        self.view = cluster.view
        self.first = cluster.now // MINUTE
        self.now = (self.first + 120) * MINUTE
        self.directory = directory
        self.away = set()
        self.handlers = UsageHistoryHandlers(self, collecting.HistoryCollector(self, self.session), asyncio.to_thread)

    def session(self, node_id):
        if node_id in self.away:
            raise Unavailable("manager.node.silent", "the node is not connected")
        return Session(self, node_id)

    def record(self, node_id, minutes=range(120), rows=lambda minute: {WEB.key: a_usage(minute)}, events=()):
        frames = [Frame(minute=self.first + one, recorded=1, rows=rows(self.first + one)) for one in minutes]
        frames += [Frame(minute=event.at // MINUTE, events=(event,)) for event in events]
        HistoryFiles(self.directory / node_id).store(frames, self.now // HOUR)

    def ask(self, caller=ADMIN, **more):
        request = UsageHistoryRequest(**{"since": self.now - 2 * HOUR} | more)
        return asyncio.run(self.handlers.history(request, caller))

    def missing(self):
        return {one.node: one.reason for one in self.ask().missing}


class Session:
    def __init__(self, leader, node_id):
        self.queries = self
        self.supports = lambda query: query.is_supported(leader.features)
        self.now = lambda: leader.now
        self.history = NodeHistory(leader.directory / node_id, self)

    async def ask(self, query, request, seconds):
        report = await self.history.answer(codec.decode(codec.encode(request), FromManager).query)
        return codec.decode(codec.encode(report), FromAgent)


@pytest.fixture
def leader(tmp_path):
    return Leader(tmp_path)


def test_usage_and_requests_add_up_but_restarts_and_events_count_once(leader):
    def rows(minute):
        slow = int(minute == leader.first + 30)
        return {
            WEB.key: a_usage(minute, 100 + 800 * slow),
            "x shop shop_web ": (slow,),
            ROUTE: (9, 0, 0, slow, *[slow] * 8, 0, 0),
        }

    for node_id in ("node1", "node2"):
        leader.record(node_id, rows=rows, events=[an_event(leader.first + 30)])
    found = leader.ask(points=120, marks=True)
    (service,), (route,), (event,) = found.services, found.routes, found.events
    assert (service.summary.cpu_percent, service.summary.task_memory_peak_bytes, service.summary.restarts) == (100, 900, 1)
    assert [point.memory_bytes for point in service.points[29:32]] == [200, 1800, 200]
    assert (route.summary.requests, route.summary.errors, route.summary.slow, route.summary.p95_ms) == (2162, 2, 2, 5)
    assert (route.points[30].p50_ms, route.points[30].p95_ms) == (5, 2500)
    assert (event.count, event.is_failure, found.missing) == (1, True, ())


def test_totals_and_disks_keep_to_a_limited_users_stacks(leader):
    leader.record("node1", rows=lambda at: {WEB.key: a_usage(at), "u blog gone ": a_usage(at, 7), "d   /my disk": (500, 1, 1)})
    everything = leader.ask(totals=True)
    assert ([one.summary.memory_bytes for one in everything.services], everything.disks[0].path) == ([107], "/my disk")
    limited = Caller(principal=TEST_USER, limit=StackLimit(stacks=("shop",)))
    own = leader.ask(limited, totals=True)
    assert ([one.summary.memory_bytes for one in own.services], own.disks) == ([100], ())
    assert leader.ask(limited, names=("gone", "blog")).services == ()


def test_an_answer_says_what_it_lacks(leader):
    leader.record("node1", range(50, 120))
    leader.record("node2")
    assert leader.missing() == {"host1": "it has no record of 50m of this period"}
    leader.away = {"node1"}
    with max((leader.directory / "node2").glob("*.1")).open("ab") as file:
        file.write(b"rubbish")
    assert leader.missing() == {"host1": "it is not connected", "host2": "one of its history files is damaged"}


def test_a_node_that_has_left_is_named_for_the_time_before(leader):
    leader.record("node1")
    leader.cluster.crash(2)
    leader.cluster.remove_node(2)
    assert leader.missing()["host2"].startswith("it left the cluster at ")
    assert leader.ask(since=leader.now - HOUR).missing == ()


def test_nodes_of_the_previous_release_are_named(tmp_path):
    assert Leader(tmp_path, features=()).missing() == dict.fromkeys(
        ("host1", "host2"), "its version of stackd keeps no history"
    )


def test_all_nodes_answer_as_coarsely_as_the_one_that_has_lost_its_detail(leader):
    for node_id in ("node1", "node2"):
        leader.record(node_id)
    min((leader.directory / "node2").glob("*.1")).unlink()
    found = leader.ask(points=120)
    assert (found.step_seconds, {point.memory_bytes for point in found.services[0].points}, found.missing) == (600, {200}, ())


def test_many_series_get_fewer_points(leader, monkeypatch):
    monkeypatch.setattr(collecting, "MAX_ROWS", 0)
    monkeypatch.setattr(collecting, "_MIN_ROWS_OF_NODE", 100)
    leader.record("node1", rows=lambda at: {f"u shop web{number} ": a_usage(at) for number in range(10)})
    services = leader.ask(points=120).services
    assert (len(services), 0 < len(services[0].points) <= 10) == (10, True)


@pytest.mark.parametrize(("since", "until"), [(HOUR, 2 * HOUR), (-40 * DAY, -31 * DAY), (-HOUR, -2 * HOUR)])
def test_a_period_that_no_history_can_cover_is_an_error(leader, since, until):
    with pytest.raises(NotFound, match="no history of that period"):
        leader.ask(since=leader.now + since, until=leader.now + until)


def test_the_dashboard_of_the_previous_release_gets_its_last_hour(leader):
    leader.record("node1")
    points = asyncio.run(leader.handlers.last_hour(StatsHistoryRequest(stack="shop"), ADMIN)).points
    assert [(point.age_seconds, point.memory_bytes) for point in points] == [(age, 100) for age in range(3540, 0, -60)]
