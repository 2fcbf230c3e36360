"""Tests that an unexpected exception affects only one object, is shown as a problem, and ends when the work succeeds."""

from __future__ import annotations

import asyncio
import inspect
import pkgutil
import sys
from collections.abc import Callable
from importlib import import_module
from types import FunctionType
from typing import Any, NoReturn

import msgspec
import pytest

from stackd.api.agent.messages import Assignments, Welcome
from stackd.api.control import service as control
from stackd.api.control.dashboard import WATCH_DASHBOARD
from stackd.api.control.networks import CREATE_NETWORK, NETWORKS, NetworkRequest
from stackd.api.control.objects import CONFIGS, CREATE_CONFIG, CREATE_SECRET, SECRETS, FileRequest
from stackd.api.control.volumes import VOLUMES
from stackd.api.control.why import WHY, WhyRequest
from stackd.api.rpc.method import Empty
from stackd.api.rpc.stream import memory_pair
from stackd.api.views import ProblemView
from stackd.base.errors import StackdError
from stackd.base.ids import NodeId
from stackd.base.records import encode, pairs
from stackd.base.time import Instant
from stackd.engine.admit.inputs import PutSource, ScaleService
from stackd.engine.allocate import networks
from stackd.engine.state.model import Source
from stackd.engine.state.status import Volume
from stackd.engine.state.store import Changes, Store, Transaction
from stackd.engine.state.values import SYSTEM, SourceKind
from stackd.manager import views
from stackd.manager.core import writer
from stackd.manager.core.controller import Controller
from stackd.manager.core.faults import EXPIRY_NS, FaultLog, Work
from stackd.manager.dispatcher.assignments import NodeAssignments
from stackd.manager.dispatcher.dispatcher import Dispatcher
from stackd.manager.dispatcher.feeds import IngressFeed
from stackd.manager.ingress.host_plan import resolve_all
from stackd.manager.leader import LeaderRole
from stackd.spec.routing.router import Router, Routing
from stackd.spec.stack import NetworkSpec, Route
from tests.support.builders.engine import ToyCluster, a_spec, settings
from tests.support.builders.live_manager import ANN, NODE, LiveManager, first, play
from tests.support.builders.manager import DispatcherHarness, a_hello, unseal
from tests.support.builders.network import FRONT, a_spec_on
from tests.support.simulator.loop import run
from tests.support.simulator.stacks import a_service, a_stack

pytestmark = pytest.mark.slow

VIEW_FUNCTIONS = [
    function
    for found in pkgutil.walk_packages(views.__path__, f"{views.__name__}.")
    if not found.name.endswith(".contained")
    for name, function in inspect.getmembers(import_module(found.name), inspect.isfunction)
    if function.__module__ == found.name and not name.startswith("_")
]


def fail(*_arguments: object, **_options: object) -> NoReturn:
    raise KeyError("injected")


def count_and_fail(*_arguments: object, **_options: object) -> NoReturn:
    """Stand in for the code of another function. It runs with that function's globals."""
    globals()["injected_calls"].append(1)
    raise KeyError("injected")


async def faults_of(manager: LiveManager) -> list[ProblemView]:
    status = await manager.calls.call(control.STATUS, Empty(), ANN)
    return [problem for problem in status.problems or () if problem.kind == "fault"]


async def read_everything(manager: LiveManager) -> None:
    call, everything = manager.calls.call, control.ListRequest()
    assert [one.name for one in (await call(control.SERVICES, everything, ANN)).items] == ["shop_web"]
    assert [one.name for one in (await call(control.STACKS, Empty(), ANN)).items] == ["shop"]
    assert (await call(control.TASKS, everything, ANN)).items
    assert (await call(control.NODES, Empty(), ANN)).items
    await call(control.HISTORY, control.HistoryRequest(), ANN)
    await call(WHY, WhyRequest(name="shop_web"), ANN)
    await call(control.STATUS, Empty(), ANN)
    assert await first(manager.calls.stream(control.EVENTS, control.EventsRequest(), ANN), 1)
    assert await first(manager.calls.stream(WATCH_DASHBOARD, Empty(), ANN), 1)


@pytest.mark.parametrize("function", VIEW_FUNCTIONS, ids=lambda function: function.__name__)
def test_status_lists_and_dashboard_still_respond_when_displaying_one_object_raises(
    function: FunctionType, monkeypatch: pytest.MonkeyPatch
) -> None:
    calls: list[int] = []

    async def story(manager: LiveManager) -> None:
        source = Source(name="main", kind=SourceKind.GIT, location="/srv/stacks")
        await manager.submit(PutSource(source=source, principal=SYSTEM))
        await manager.apply(a_stack("shop", a_service("web")))
        await manager.settle()
        monkeypatch.setattr(sys.modules[function.__module__], "injected_calls", calls, raising=False)
        monkeypatch.setattr(function, "__code__", count_and_fail.__code__)
        await read_everything(manager)
        assert bool(await faults_of(manager)) == bool(calls)
        await manager.calls.call(control.SCALE, control.ScaleRequest(name="shop_web", replicas=2), ANN)
        await manager.calls.call(control.REMOVE_SERVICE, control.NameRequest(name="shop_web"), ANN)
        await manager.until(lambda: not manager.view.services)

    play(story)


def test_service_that_cannot_be_serialized_is_listed_as_a_placeholder_until_it_is_removed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def story(manager: LiveManager) -> None:
        await manager.apply(a_stack("shop", a_service("db"), a_service("web")))
        await manager.settle()
        monkeypatch.setattr(
            "stackd.manager.views.services.listing.desired_task_count",
            lambda _view, row: 10**30 if row.name == "shop_web" else 1,
        )
        listed = await manager.calls.call(control.SERVICES, control.ListRequest(), ANN)
        encode(listed)
        assert [(one.name, one.health) for one in listed.items] == [("shop_db", "healthy"), ("shop_web", "degraded")]
        assert [one.subject for one in await faults_of(manager)] == ["shop_web"]
        await manager.calls.call(control.REMOVE_SERVICE, control.NameRequest(name="shop_web"), ANN)
        await manager.until(lambda: len(manager.view.services) == 1)
        assert await faults_of(manager) == []

    play(story)


@pytest.mark.parametrize("parse", [fail, lambda _labels: Routing((Router(Route(host="b.test", port=10**21)),))])
def test_exception_in_one_services_routing_labels_drops_only_that_services_routes(
    parse: Callable[..., Routing], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("stackd.spec.routing.labels.routing_in", parse)
    cluster = ToyCluster()
    good = ("good", a_spec(), settings(routes=(Route(host="a.test", port=80),)))
    cluster.deploy(good, ("bad", a_spec(), settings(labels=pairs({"caddy": f"{id(parse)}.test"}))))
    faults = FaultLog()
    assert [(route.name, route.service.name) for route, _ in resolve_all(cluster.view)] == [("a.test", "shop_good")]

    def subjects() -> list[str]:
        status = views.status_view(cluster.view, leader="host1", version="1", looks={}, faults=faults)
        return [one.subject for one in status.problems or () if one.kind == "fault"]

    assert subjects() == ["shop_bad"]
    cluster.deploy(good, ("bad", a_spec(), settings()))
    assert subjects() == []


def test_network_whose_status_cannot_be_encoded_does_not_block_other_networks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(networks, "_vni", lambda spec, _used: 10**20 if spec.name == "shop_bad" else 5000)
    cluster = ToyCluster(checked=False)
    bad = msgspec.structs.replace(FRONT, name="shop_bad")
    cluster.deploy(
        ("bad", a_spec_on("shop_bad"), settings()),
        ("web", a_spec_on("shop_front"), settings()),
        objects={"networks": (bad, FRONT)},
    )
    cluster.until(lambda: len(cluster.running()) == 1)
    assert {row.name: row.reason for row in cluster.view.network_statuses.values()}["shop_bad"] == "engine.fault"


def test_state_change_that_cannot_be_encoded_fails_only_its_request(monkeypatch: pytest.MonkeyPatch) -> None:
    def encode_or_fail(transaction: Any) -> bytes:
        return fail() if "poison" in repr(transaction) else encode(transaction)

    async def story(manager: LiveManager) -> None:
        await manager.apply(a_stack("shop", a_service("web")))
        source = Source(name="poison", kind=SourceKind.GIT, location="/srv/stacks")
        monkeypatch.setattr(writer, "encode_transaction", encode_or_fail)
        bad, good = await asyncio.gather(
            manager.submit(PutSource(source=source, principal=SYSTEM)),
            manager.submit(ScaleService(name="shop_web", replicas=3, principal=ANN.principal)),
            return_exceptions=True,
        )
        assert isinstance(bad, StackdError)
        assert (bad.code, isinstance(good, tuple), manager.service().settings.replicas) == ("engine.fault", True, 3)
        assert [one.what for one in await faults_of(manager)] == ["stackd failed to process a request"]

    play(story)


def test_command_that_cannot_be_serialized_fails_with_a_stackd_error() -> None:
    async def story(manager: LiveManager) -> None:
        with pytest.raises(StackdError, match="OverflowError"):
            await manager.submit(ScaleService(name="shop_web", replicas=10**30, principal=SYSTEM))

    play(story)


def test_state_change_listener_that_raises_does_not_stop_the_manager_or_later_listeners() -> None:
    async def story(manager: LiveManager) -> None:
        seen: list[Changes] = []
        manager.writer.listen(fail)
        manager.writer.listen(seen.append)
        await manager.apply(a_stack("shop", a_service("web")))
        await manager.settle()
        assert seen[-1].index == manager.writer.applied.index
        assert [one.why for one in await faults_of(manager)] == ["internal error: KeyError: 'injected'"]

    play(story)


def test_dispatcher_that_misses_a_raft_entry_is_rebuilt(monkeypatch: pytest.MonkeyPatch) -> None:
    async def story(manager: LiveManager) -> None:
        role = LeaderRole(manager.writer, manager.consensus, unseal, b"key", str)
        running = asyncio.create_task(role.run())
        await asyncio.sleep(0.1)
        former = role.dispatcher
        with monkeypatch.context() as patch:
            patch.setattr(Dispatcher, "notice", fail)
            await manager.apply(a_stack("shop", a_service("web")))
        await asyncio.sleep(0.1)
        assert [one.what for one in await faults_of(manager)] == ["stackd failed to serve the nodes"]
        await asyncio.sleep(5)
        assert role.dispatcher not in (None, former)
        assert (await faults_of(manager), running.done()) == ([], False)
        running.cancel()
        await asyncio.wait([running])

    play(story)


def test_task_whose_assignment_raises_does_not_hold_back_the_others(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster, faults, assignment = ToyCluster(), FaultLog(), NodeAssignments._assignment
    cluster.run(wanted=settings(2))
    monkeypatch.setattr(NodeAssignments, "_assignment", lambda self, task: fail() if task.slot == 1 else assignment(self, task))
    (message,) = NodeAssignments(cluster.view, NodeId("node1"), unseal, faults=faults).complete()
    assert ([task.slot for task in message.tasks], len(faults.current(cluster.view))) == ([2], 1)


def test_failing_controller_is_reported_until_a_reconcile_pass_succeeds() -> None:
    faults, outcomes = FaultLog(), [fail, str]

    async def reconcile() -> None:
        outcomes.pop(0)()

    async def main() -> None:
        running = asyncio.create_task(Controller("broken", reconcile).run(faults=faults))
        await asyncio.sleep(0.1)
        assert [fault.work.subject for fault in faults.current(Store().view)] == ["broken"]
        await asyncio.sleep(5)
        assert faults.current(Store().view) == []
        running.cancel()
        await asyncio.wait([running])

    run(main())


def test_repeated_internal_error_is_counted_each_time_logged_once_and_expires(caplog: pytest.LogCaptureFixture) -> None:
    counted: list[str] = []
    now = Instant(1)
    faults = FaultLog(lambda: now, counted.append)
    for _ in range(3):
        faults.attempt(Work("view", "show it", "it"), fail, str)
    assert (counted, len(caplog.records), len(faults.current(Store().view))) == (["view"] * 3, 1, 1)
    now = Instant(now + EXPIRY_NS)
    assert faults.current(Store().view) == []


def test_exception_in_a_network_update_keeps_the_agent_session_and_is_retried(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        harness, faults = DispatcherHarness(), FaultLog()
        harness.dispatcher = Dispatcher(harness.store.view, harness.submit, unseal, b"key", faults=faults)
        agent, manager = memory_pair()
        serving = asyncio.create_task(harness.dispatcher.serve(manager))
        with monkeypatch.context() as patch:
            patch.setattr(IngressFeed, "snapshot", fail)
            await agent.send(a_hello())
            assert [type(await agent.receive()) for _ in range(2)] == [Welcome, Assignments]
            assert [fault.work.action for fault in faults.current(harness.store.view)] == ["send the routes to node n1"]
        harness.dispatcher.session(NodeId("n1")).touch_images()
        await asyncio.sleep(0.1)
        assert (faults.current(harness.store.view), serving.done()) == ([], False)
        await harness.dispatcher.stop()

    run(main())


@pytest.mark.parametrize(
    ("method", "builder"),
    [
        (SECRETS, "control.objects.secret_view"),
        (CONFIGS, "control.objects.config_view"),
        (NETWORKS, "control.objects.network_view"),
        (VOLUMES, "views.contained.volume_view"),
    ],
)
def test_exception_while_listing_one_object_affects_only_that_object(
    method, builder: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    build = pkgutil.resolve_name(f"stackd.manager.{builder}")

    def build_or_fail(*arguments):
        return fail() if any(getattr(one, "name", "") == "bad" for one in arguments) else build(*arguments)

    async def story(manager: LiveManager) -> None:
        for name in ("bad", "good"):
            await manager.calls.call(CREATE_SECRET, FileRequest(name=name, data=b"x"), ANN)
            await manager.calls.call(CREATE_CONFIG, FileRequest(name=name, data=b"x"), ANN)
            await manager.calls.call(CREATE_NETWORK, NetworkRequest(spec=NetworkSpec(name=name)), ANN)
        volumes = tuple(Volume(name=name, node_id=NODE) for name in ("bad", "good"))
        manager.writer.store.apply(manager.writer.store.index + 1, encode(Transaction(now=manager.view.now, puts=volumes)))
        monkeypatch.setattr(f"stackd.manager.{builder}", build_or_fail)
        listed = await manager.calls.call(method, Empty(), ANN)
        assert [(one.name, one.state == "error") for one in listed.items] == [("bad", True), ("good", False)]
        assert [one.subject for one in await faults_of(manager)] == ["bad"]

    play(story)
