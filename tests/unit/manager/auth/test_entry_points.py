"""Tests of roles on the Docker API and the dashboard. `test_authorization` has the table for gRPC."""

from __future__ import annotations

import ast
import inspect
import json
from collections.abc import Iterator
from contextlib import aclosing, suppress
from types import ModuleType, SimpleNamespace
from typing import Any

import pytest

from stackd.api.control.applications import DEPLOYMENT, VARIABLES, DeploymentRequest, VariablesRequest
from stackd.api.control.build_logs import BUILD_LOGS, READ_BUILD_LOG, BuildLogPageRequest, BuildLogsRequest
from stackd.api.control.dashboard import WATCH_DASHBOARD
from stackd.api.control.docker_api import RECORD_ENGINE_REQUEST
from stackd.api.control.logs import LOGS, LogsRequest
from stackd.api.control.networks import NETWORKS
from stackd.api.control.plans import PLAN_NODE_LOSS, PLAN_SOURCE, PlanNodeLossRequest, PlanSourceRequest
from stackd.api.control.releases import RELEASES, ReleasesRequest
from stackd.api.control.requests import REQUESTS, RequestSearch
from stackd.api.control.revisions import DIFF, DiffRequest
from stackd.api.control.service import EVENTS, HISTORY, INSPECT, EventsRequest, HistoryRequest, NameRequest
from stackd.api.control.stats import HOST_STATS
from stackd.api.control.urls import URLS, UrlsRequest
from stackd.api.control.usage_history import USAGE_HISTORY, UsageHistoryRequest
from stackd.api.control.why import WHY, WhyRequest
from stackd.api.rpc.method import Empty, Streaming
from stackd.base.errors import StackdError
from stackd.base.time import Instant
from stackd.daemon.docker_api import networks, router, swarm
from stackd.docker_api import get_routes
from stackd.engine.state.values import UserRole
from stackd.engine.state.values.user_limits import StackLimit
from stackd.http.messages import Hijack, Request, Response
from stackd.manager.control import docker_api_writes
from stackd.web.actions import ACTIONS, ActionParams, action_call
from stackd.web.server import DashboardApp
from stackd.web.sessions import DashboardAddress, SessionStore
from tests.support.fakes.docker_socket import FakeDockerEngine
from tests.support.fakes.remote_users import RemoteUsers, with_users
from tests.support.simulator.stacks import a_service, a_stack

pytestmark = pytest.mark.slow

# TASK is a task that the Docker Engine doesn't have, EXEC an exec instance in it, and `there` a container of the Docker Engine.
DOCKER = {
    "anyone": "GET /_ping",
    "viewer": """
        GET /version, GET /info, GET /events, GET /swarm, GET /nodes, GET /nodes/x, GET /services, GET /services/x,
        GET /services/x/logs, GET /tasks, GET /tasks/x, GET /tasks/x/logs, GET /networks, GET /networks/net, GET /configs,
        GET /configs/x, GET /secrets, GET /secrets/x, GET /distribution/x/json, GET /containers/TASK/json,
        GET /containers/TASK/logs
    """,
    "deployer": """
        POST /services/create, POST /services/x/update, DELETE /services/x, POST /configs/create, POST /configs/x/update,
        DELETE /configs/x, POST /secrets/create, POST /secrets/x/update, DELETE /secrets/x, DELETE /networks/net,
        POST /networks/prune
    """,
    "admin": """
        GET /swarm/unlockkey, POST /swarm/update, POST /nodes/node1/update, DELETE /nodes/node1, POST /containers/TASK/exec,
        GET /containers/TASK/archive, POST /containers/TASK/attach, POST /containers/TASK/kill, GET /containers/TASK/top,
        POST /containers/there/start, POST /containers/there/restart, POST /containers/there/rename,
        GET /exec/EXEC/json, POST /exec/EXEC/resize, GET /containers/json, POST /containers/create, GET /containers/there/json,
        POST /containers/there/exec, POST /containers/there/kill, GET /containers/there/archive, POST /exec/x/start,
        POST /networks/create, GET /networks/docker0, GET /networks/x?scope=local, DELETE /networks/docker0,
        POST /networks/docker0/connect, POST /networks/docker0/disconnect, GET /images/json, POST /build, GET /volumes
    """,
    "local only": "POST /swarm/init, POST /swarm/join, POST /swarm/leave, POST /swarm/unlock",
}
DASHBOARD = {
    "viewer": "watch, logs, usage, requests, host-usage, why, plan, node-loss, releases, definition, urls, "
    "history, diff, deployment, variables, build-logs, build-log",
    "deployer": "sync, prune, approve, hasten, follow, retry, revision, release, rollback, restart, scale, pause, resume, "
    "run, stop, start",
    "admin": "drain, activate",
}
DASHBOARD_READS: dict[str, tuple[Any, Any]] = {
    "watch": (WATCH_DASHBOARD, Empty()),
    "logs": (LOGS, LogsRequest(name="x")),
    "usage": (USAGE_HISTORY, UsageHistoryRequest(since=Instant(0), stack="shop")),
    "requests": (REQUESTS, RequestSearch(names=("shop",))),
    "host-usage": (HOST_STATS, Empty()),
    "releases": (RELEASES, ReleasesRequest(stack="shop")),
    "definition": (INSPECT, NameRequest(name="x")),
    "urls": (URLS, UrlsRequest(stacks=("shop",))),
    "history": (HISTORY, HistoryRequest(passed=True)),
    "diff": (DIFF, DiffRequest(before="x")),
    "deployment": (DEPLOYMENT, DeploymentRequest(source="x", commit="abc")),
    "variables": (VARIABLES, VariablesRequest(stack="shop")),
    "build-logs": (BUILD_LOGS, BuildLogsRequest(stack="shop")),
    "build-log": (READ_BUILD_LOG, BuildLogPageRequest(stack="shop", id="x")),
    "why": (WHY, WhyRequest(name="x")),
    "plan": (PLAN_SOURCE, PlanSourceRequest(source="x")),
    "node-loss": (PLAN_NODE_LOSS, PlanNodeLossRequest(node="x")),
}
DASHBOARD_FILES = {
    "/",
    "/door.js",
    "/sign-in-hint",
    "/favicon.ico",
    "/enter",
    "/{home}/sign-out",
    "/{home}/",
    "/{home}/{name}",
    "/{home}/{folder}/{name}",
}
"""The routes that don't call the cluster."""

ROWS_OF = {
    "viewer": ("anyone", "viewer"),
    "deployer": ("anyone", "viewer", "deployer"),
    "admin": ("anyone", "viewer", "deployer", "admin"),
    "removed": ("anyone",),
    "added again": ("anyone",),
    "limited": ("anyone", "viewer", "deployer"),
}
NOT_FOR_LIMITED = """
    GET /events, GET /swarm, GET /nodes, GET /nodes/x, POST /networks/prune, GET /networks/net, DELETE /networks/net,
    plan, diff, node-loss, host-usage, sync, prune, approve, hasten, follow, retry, revision
"""
"""The operations of a deployer that are refused to one who is limited to the stack of TASK. The network `net` and the source
`x` are not part of that stack.
"""


def operations(table: dict[str, str], *rows: str) -> list[str]:
    """Return the operations in the given rows of a table, or in all rows."""
    return [one.strip() for row, text in table.items() if not rows or row in rows for one in text.split(",")]


def allowed_operations(table: dict[str, str], who: str) -> list[str]:
    refused = operations({"": NOT_FOR_LIMITED}) if who == "limited" else []
    return [one for one in operations(table, *ROWS_OF[who]) if one not in refused]


async def revoke_if_asked(users: RemoteUsers, who: str) -> None:
    if who not in users.callers:
        await users.set_role("admin", None)
    if who == "added again":
        await users.set_role("admin", UserRole.ADMIN)


@pytest.mark.parametrize("who", ROWS_OF)
def test_docker_api_allows_each_role_only_its_operations(who: str) -> None:
    async def scenario(users: RemoteUsers) -> None:
        await users.add_limited(StackLimit(stacks=("shop",), may_exec=True))  # the grant opens nothing here
        await users.manager.apply(a_stack("shop", a_service()))
        await users.manager.until(lambda: users.manager.running_tasks() == 1)
        await users.docker("admin", "POST /networks/create", {"Name": "net", "Driver": "overlay"})
        task, name = users.manager.tasks()[0].id, who if who in users.callers else "admin"
        exec_id = json.loads(await users.docker("admin", f"POST /containers/{task}/exec", {"Cmd": ["sh"]}))["Id"]
        node = json.loads(await users.docker("admin", "GET /nodes/node1"))
        cluster = json.loads(await users.docker("viewer", "GET /swarm"))
        updates = {"POST /nodes/node1/update": node, "POST /swarm/update": cluster}
        await revoke_if_asked(users, who)
        allowed = []
        for operation in operations(DOCKER):
            request = operation.replace("TASK", f"shop_web.1.{task}").replace("EXEC", exec_id)
            body: object = {} if operation.startswith("POST") else None
            if operation in updates:
                request += f"?version={updates[operation]['Version']['Index']}&rotateWorkerToken=true"
                body = updates[operation]["Spec"]
            if (await users.open(name, request, body))[0] != 403:
                allowed.append(operation)
        assert allowed == allowed_operations(DOCKER, who)

    with_users(scenario)


def routing_cases(module: ModuleType) -> Iterator[tuple[str, str]]:
    """Yield the subject and the pattern of each `case` that routes by a request's path."""
    for node in ast.walk(ast.parse(inspect.getsource(module))):
        if isinstance(node, ast.Match) and "path" in (subject := ast.unparse(node.subject)):
            yield from ((subject, ast.unparse(case.pattern)) for case in node.cases)


def takes_case(operation: str, subject: str, pattern: str) -> bool:
    method, target = operation.partition("?")[0].split()
    path = tuple(target.split("/")[1:])
    request = SimpleNamespace(method=method, path=path, head=SimpleNamespace(method=method))
    names: dict[str, Any] = {"path": path, "request": request, "api_request": request}
    with suppress(IndexError):
        exec(f"match {subject}:\n  case {pattern}: taken = True", names)
    return "taken" in names


@pytest.mark.parametrize("module", [router, networks, swarm, get_routes, docker_api_writes], ids=lambda one: one.__name__)
def test_every_docker_api_route_is_covered_by_the_table_of_required_roles(module: ModuleType) -> None:
    known = [*operations(DOCKER), "GET /containers/TASK"]  # the leader gets /containers/TASK/json in this form
    cases = list(routing_cases(module))
    assert cases
    assert [case for case in cases if not any(takes_case(operation, *case) for operation in known)] == []


@pytest.mark.parametrize("who", ROWS_OF)
def test_dashboard_allows_each_role_only_its_operations(who: str) -> None:
    params = ActionParams(service="x", source="x", plan="digest")

    async def scenario(users: RemoteUsers) -> None:
        await users.add_limited(StackLimit(stacks=("shop",)))
        session, allowed = users.dashboard(who if who in users.callers else "admin"), []
        await revoke_if_asked(users, who)
        for operation in operations(DASHBOARD):
            target = ActionParams(stack="shop", plan="digest") if operation == "release" else params
            method, request = DASHBOARD_READS.get(operation) or action_call(operation, target)
            try:
                if isinstance(method, Streaming):
                    async with aclosing(session.stream(method, request)) as items:
                        await anext(items, None)
                else:
                    await session.call(method, request)
            except StackdError as error:
                if error.code == "api.access.denied":
                    continue
            allowed.append(operation)
        assert allowed == allowed_operations(DASHBOARD, who)

    with_users(scenario)


def test_every_dashboard_route_and_action_is_covered_by_the_table_of_required_roles() -> None:
    app = DashboardApp(SessionStore(DashboardAddress(origins=tuple, sign_in_hint=""), lambda: 0.0))
    paths = {route.path for route in app.routes()._routes} - DASHBOARD_FILES - {"/{home}/do/{action}", "/{home}/plan/{action}"}
    parts = dict.fromkeys(("open-log", "read-log", "close-log"), "logs")  # together, they make one call
    names = {path.removeprefix("/{home}/") for path in paths}
    assert {parts.get(name, name) for name in names} | set(ACTIONS) == set(operations(DASHBOARD))


def test_network_prune_reaches_the_docker_engine_only_for_admins() -> None:
    async def scenario(users: RemoteUsers) -> None:
        await users.docker("deployer", "POST /networks/create", {"Name": "idle", "Driver": "overlay"})
        assert json.loads(await users.docker("deployer", "POST /networks/prune")) == {"NetworksDeleted": ["idle"]}
        assert not any(b"prune" in head for head in users.engine.heads)
        assert json.loads(await users.docker("admin", "POST /networks/prune")) == {"NetworksDeleted": ["plain"]}

    with_users(scenario)


def test_docker_engine_requests_that_change_something_are_audited_without_their_query() -> None:
    audited = ["POST /containers/there/exec", "DELETE /images/a:1", "GET /containers/there/archive", "POST /networks/prune"]

    async def scenario(users: RemoteUsers) -> None:
        for request in (*audited, "GET /containers/json", "POST /containers/there/wait", "POST /exec/x/resize"):
            await users.open("admin", f"{request}?password=x")
        await users.open("deployer", "DELETE /images/b:1")
        events = [event for event in users.manager.view.events_after(0) if event.kind == "node.engine_request"]
        assert [event.message for event in events] == [f"Docker Engine request: {request}" for request in audited]
        assert {(str(event.principal), event.subject) for event in events} == {("certificate:admin", "host1")}

    with_users(scenario)


def test_docker_engine_request_runs_and_is_logged_if_its_audit_event_fails(caplog: pytest.LogCaptureFixture) -> None:
    async def scenario(users: RemoteUsers) -> None:
        del users.manager.handlers[RECORD_ENGINE_REQUEST]
        assert (await users.open("admin", "POST /echo"))[0] == 101

    with_users(scenario)
    assert "who=certificate:admin request='POST /echo'" in caplog.text


class EngineWithNetworkOptions(FakeDockerEngine):
    async def handle(self, request: Request) -> Response | Hijack:
        if request.head.path != "/networks":
            return await super().handle(request)
        network = {"Name": "lan", "Labels": None, "Options": {"key": "s3cret"}, "IPAM": {"Options": {"key": "s3cret"}}}
        return Response(200, json.dumps([network]).encode())


def test_option_values_are_hidden_from_viewers_and_left_out_of_events() -> None:
    def service(value: str) -> dict[str, Any]:
        log = {"Name": "json-file", "Options": {"tag": value}}
        attached = [{"Target": "net", "DriverOpts": {"key": value}}]
        return {"Name": "web", "TaskTemplate": {"ContainerSpec": {"Image": "a"}, "LogDriver": log, "Networks": attached}}

    async def scenario(users: RemoteUsers) -> None:
        await users.docker("admin", "POST /networks/create", {"Name": "net", "Driver": "overlay", "Options": {"key": "s3cret"}})
        await users.docker("admin", "POST /services/create", service("s3cret1"))
        version = users.manager.service("web").version
        await users.docker("admin", f"POST /services/web/update?version={version}", service("s3cret2"))
        for name, sees in (("viewer", False), ("deployer", True)):
            caller = users.callers[name]
            shown = [await users.docker(name, f"GET /{path}") for path in ("networks", "networks/net", "services", "tasks")]
            shown.append(repr(await users.calls.call(NETWORKS, Empty(), caller)))
            shown.append(repr(await users.calls.call(INSPECT, NameRequest(name="web"), caller)))
            assert [("s3cret" in text, "(hidden)" in text) for text in shown] == [(sees, not sees)] * len(shown)
        events = repr([event async for event in users.calls.stream(EVENTS, EventsRequest(), users.callers["viewer"])])
        assert ("log.options.tag" in events, "s3cret" in events) == (True, False)

    with_users(scenario, EngineWithNetworkOptions())
