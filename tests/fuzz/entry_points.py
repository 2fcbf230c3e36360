"""Fuzzer for the manager's entry points: odd input is refused cleanly or runs, and never breaks the manager.

    python -m tests.fuzz.entry_points --count 200000 --seed 1

A case is one valid stack file, RPC message or Docker API request with an odd value in it. Each round sends its cases to a new
manager in virtual time. After an accepted case, tasks run and fail and every view is rendered. The round ends with a restart of
the manager. A failure prints the seed that repeats its round.
"""

from __future__ import annotations

import asyncio
import json
import sys
from collections.abc import Awaitable, Callable
from random import Random
from typing import Any

import msgspec

from stackd.api.control import actions, cluster_file, commits, environment_keys, releases, restores, runs, sign_ins, urls
from stackd.api.control import service as control
from stackd.api.control.cluster_settings import UPDATE_CLUSTER, ClusterRequest, IngressRequest
from stackd.api.control.dashboard import WATCH_DASHBOARD
from stackd.api.control.docker_api import READ_DOCKER, WRITE_DOCKER, DockerRequest
from stackd.api.control.networks import CREATE_NETWORK, NETWORKS, NetworkRequest
from stackd.api.control.objects import CONFIGS, CREATE_CONFIG, CREATE_SECRET, FileRequest
from stackd.api.control.revisions import DIFF, DiffRequest
from stackd.api.control.sources import APPROVE_SOURCE, PUT_SOURCE, ApproveSourceRequest, PutSourceRequest
from stackd.api.control.why import WHY, WhyRequest
from stackd.api.rpc import codec
from stackd.api.rpc.method import Caller, Empty, Unary
from stackd.base.errors import SpecErrors, StackdError
from stackd.base.levels import FEATURE_LEVEL
from stackd.docker_api.errors import http_error
from stackd.engine.admit.inputs import PutUser, RaiseLevel, Rejected, ReportTasks, UpdateNode
from stackd.engine.state.model import ENTRY_LABEL
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import Principal, PrincipalKind, UserRole
from stackd.engine.state.values.user_limits import OidcBinding, StackLimit
from stackd.manager import views as manager_views
from stackd.manager.core.reply import accepted
from stackd.security.age import recipient_of
from stackd.spec.stack import NetworkSpec, Pool, StackSpec
from stackd.spec.validation import VXLAN_OPTION
from tests.fuzz.proxy_labels import DEFAULT_RULE, odd_labels
from tests.fuzz.runner import INTERNAL_CODES, main
from tests.fuzz.values import odd_json, odd_record, odd_text
from tests.support.builders.live_manager import ANN, NODE, LiveManager, first
from tests.support.builders.managed_cluster import RECOVERY_KEY, STAGING_KEY
from tests.support.builders.spec import as_yaml, load
from tests.support.simulator.loop import run
from tests.support.state_checks import check_state

CASES = 25
"""Number of cases in a round."""


def _labels(name: str) -> dict[str, str]:
    return {
        "caddy": f"a.{name}.test",
        "caddy.reverse_proxy": "{{upstreams 80}}",
        "traefik.http.routers.r.rule": f"Host(`b.{name}.test`) && PathPrefix(`/v1`)",
        "traefik.http.services.r.loadbalancer.server.port": "80",
    }


_UPDATE = {"parallelism": 1, "delay": "1s", "monitor": "2s", "max_failure_ratio": 0, "failure_action": "rollback"}
_CANARY = {"tasks": 1, "time": "2s", "then": "wait"}
_AMOUNTS = {"cpus": "0.5", "memory": "64M"}
STACK = {
    "services": {
        "web": {
            "image": "web:1",
            "hostname": 'web{{printf "%2d" 1}}',
            "environment": {"A": "1"},
            "stop_grace_period": "3s",
            "ports": ["8080:80"],
            "volumes": ["data:/data"],
            "ulimits": {"nofile": 1024},
            "healthcheck": {"test": "true", "interval": "1s", "timeout": "1s", "start_period": "1s", "retries": 2},
            "deploy": {
                "replicas": 2,
                "labels": _labels("web"),
                "update_config": _UPDATE,
                "rollback_config": {"delay": "1s", "monitor": "1s"},
                "restart_policy": {"delay": "1s", "window": "9s", "max_attempts": 3},
                "resources": {"limits": _AMOUNTS, "reservations": _AMOUNTS},
                "placement": {"constraints": ["node.hostname != host2"], "max_replicas_per_node": 9},
            },
            "x-stackd": {"update": {"progress_deadline": "60s"}, "backup": {"schedule": "*/5 3 * * *", "keep": {"last": 3}}},
        },
        "api": {
            "image": "api:1",
            "labels": _labels("api"),
            "x-stackd": {"route": "c.test/v1:8000", "update": {"canary": _CANARY}},
        },
        "report": {
            "image": "report:1",
            "deploy": {"mode": "replicated-job", "labels": {"swarm.cronjob.schedule": "@every 5m"}},
            "x-stackd": {"run": {"schedule": "*/5 2 * * *", "time_zone": "Europe/Berlin", "timeout": "3s"}},
        },
    },
    "networks": {"default": {"driver_opts": {VXLAN_OPTION: "5000"}}},
    "volumes": {"data": {}},
}

_DOCKER_UPDATE = {"Parallelism": 1, "Delay": 10**9, "Monitor": 10**9, "MaxFailureRatio": 0, "FailureAction": "rollback"}
_DOCKER_LABELS = {"com.docker.stack.namespace": "other"}
SERVICE = {
    "Name": "hello",
    "Labels": _labels("hello") | _DOCKER_LABELS,
    "Mode": {"Replicated": {"Replicas": 1}},
    "UpdateConfig": _DOCKER_UPDATE,
    "RollbackConfig": _DOCKER_UPDATE,
    "EndpointSpec": {"Ports": [{"TargetPort": 80, "PublishedPort": 8081, "Protocol": "tcp"}]},
    "TaskTemplate": {
        "ForceUpdate": 0,
        "RestartPolicy": {"Delay": 10**9, "Window": 10**10, "MaxAttempts": 3},
        "Placement": {"Constraints": ["node.ip != 10.0.0.0/8"], "Preferences": [{"Spread": {"SpreadDescriptor": "node.id"}}]},
        "Resources": {
            "Limits": {"Pids": 9},
            "Reservations": {"NanoCPUs": 10**8, "GenericResources": [{"DiscreteResourceSpec": {"Kind": "gpu", "Value": 0}}]},
        },
        "ContainerSpec": {
            "Image": "hello:1",
            "Env": ["A=1"],
            "User": "1:1",
            "Hosts": ["10.0.0.1 db"],
            "StopGracePeriod": 10**9,
            "OomScoreAdj": 1,
            "Healthcheck": {"Test": ["CMD", "true"], "Interval": 10**9, "StartPeriod": 10**9, "Retries": 1},
            "Ulimits": [{"Name": "nofile", "Soft": 1, "Hard": 2}],
            "Mounts": [{"Type": "tmpfs", "Target": "/tmp", "TmpfsOptions": {"SizeBytes": 9, "Mode": 0o700}}],
        },
    },
}
NETWORK = {
    "ConfigFrom": None,
    "Options": {VXLAN_OPTION: "6000", "encrypted": "false"},
    "IPAM": {"Config": [{"Subnet": "10.9.0.0/24", "Gateway": "10.9.0.1", "IPRange": "10.9.0.0/25"}]},
}
CONFIG = {"Data": "YQ==", "Templating": {"Name": "golang"}}

LIMIT = StackLimit(stacks=("shop", "shop-*"), hosts=("*.test", "*.*.test"), allowed=("/srv/shop",))
LIMITED = Caller(principal=Principal(kind=PrincipalKind.CERTIFICATE, name="ci"), role=UserRole.DEPLOYER, limit=LIMIT)
_REPOSITORY = "https://git.test/ops.git"
_PREVIEW = "services: {web: {image: web, ports: ['8080:80'], volumes: ['data:/data']}}\nvolumes: {data: {}}"

_OPERATIONS = (
    (cluster_file.SET_RECOVERY_KEY, {"identity": RECOVERY_KEY}),
    (cluster_file.EXPORT_CLUSTER, {"recipients": (recipient_of(RECOVERY_KEY),)}),
    (cluster_file.BIND_NODE, {"node": "host1", "entry": "east"}),
    (cluster_file.PLAN_LABELS, {"node": "host1", "labels": ((ENTRY_LABEL, "81:444"),), "labels_removed": ("a",)}),
    (cluster_file.PLAN_REBUILD, {}),
    (cluster_file.REBUILD_PROGRESS, {}),
    (commits.RETRY_COMMIT, {"source": "staging", "commit": "", "stacks": ("shop",)}),
    (commits.SYNC_STACKS, {"source": "staging", "stacks": ("shop",)}),
    (commits.COMMIT_RESULT, {"source": "staging", "commit": "a1" * 20}),
    (environment_keys.ADD_ENVIRONMENT_KEY, {"name": "qa", "identity": STAGING_KEY}),
    (environment_keys.BIND_KEY, {"name": "qa", "sources": ("staging",), "users": ("ci",)}),
    *(
        (actions.PLAN_ACTION, {"action": one, "service": "shop_web", "source": "staging", "node": "host1"})
        for one in actions.Action
    ),
    (actions.RUN_ACTION, {"action": actions.Action.RESTART, "stack": "shop", "plan": "a1"}),
    (UPDATE_CLUSTER, {"dashboard": "stackd.example.com"}),
    (sign_ins.CREATE_SIGN_IN, {"user": "ci", "stay_seconds": 60.0}),
    (sign_ins.SIGN_INS, {"user": "ci"}),
    (sign_ins.REVOKE_SIGN_INS, {"user": "ci"}),
    (restores.SKIP_BACKUP, {"name": "shop"}),
    (releases.RELEASES, {"stack": "shop"}),
    (releases.PREVIEW_STACK_ROLLBACK, {"stack": "shop", "to": "1"}),
    (releases.ROLLBACK_STACK, {"stack": "shop", "to": "1"}),
    (releases.PREVIEW_STACK_DATA_ROLLBACK, {"stack": "shop", "to": "1"}),
    (releases.START_STACK_DATA_ROLLBACK, {"stack": "shop", "to": "1"}),
    (restores.PREVIEW_DATA_ROLLBACK, {}),
    (restores.START_DATA_ROLLBACK, {}),
    (restores.DATA_ROLLBACK, {}),
    (restores.CANCEL_DATA_ROLLBACK, {}),
    (restores.REHEARSE, {"name": "shop", "services": ("web",), "timeout_ns": 10**11}),
    (restores.REHEARSAL, {"name": "shop"}),
    (restores.STOP_REHEARSAL, {"name": "shop"}),
    (control.SET_STOPPED, {"stopped": True, "stacks": ("shop",), "services": ("hello",)}),
    (control.SET_STOPPED, {"stopped": False, "stacks": ("shop",)}),
    (control.SERVICES, {"revisions": ("1",)}),
    (UPDATE_CLUSTER, {"ingress": IngressRequest(default_rule=DEFAULT_RULE, trust=("10.0.0.0/8",))}),
    (urls.URLS, {"stacks": ("shop", "other")}),
)
"""Methods with the fields of a valid request. A method follows those that prepare the cluster for it."""

_LISTS = (control.STATUS, control.STACKS, control.NODES, NETWORKS, CONFIGS, environment_keys.ENVIRONMENT_KEYS)
REPLICAS_RUN = 50
"""Valid cases with more replicas than this are skipped, because running them would only be slow."""


class Round:
    """The cases of one seed. `last` is the input that was sent last."""

    def __init__(self, seed: int) -> None:
        self.last: object = None
        self.accepted = 0
        self._random = Random(seed)
        self._live = LiveManager()
        self._stack = load(as_yaml(STACK), name="shop").spec

    async def play(self) -> None:
        async with self._live.running():
            await self._live.submit(RaiseLevel(level=FEATURE_LEVEL))
            await self._live.submit(PutUser(name="ci", role=LIMITED.role, principal=ANN.principal, limit=LIMIT))
            await self._live.apply(self._stack)
            await self._live.calls.call(PUT_SOURCE, PutSourceRequest(name="staging", new=True, git=_REPOSITORY), ANN)
            await self._docker("services/create", SERVICE)
            await self._live.submit(UpdateNode(id=NODE, principal=ANN.principal, labels=((ENTRY_LABEL, "80:443"),)))
            for _ in range(CASES):
                await self._case()
        self._live = LiveManager(self._live.log)
        async with self._live.running():
            await self._run_and_render()

    async def _case(self) -> None:
        entry_points: tuple[Callable[[], Awaitable[object]], ...] = (
            *(self._stack_file, self._apply, self._docker_update, self._operation) * 3,
            *(self._user, self._limited_user, self._proxy_labels),
            *(self._docker_create, self._command, self._one_off, self._node_label, self._environment),
        )
        before = self._objects()
        try:
            await self._random.choice(entry_points)()
        except SpecErrors:
            return
        except StackdError as error:
            if error.code in INTERNAL_CODES or self._objects() != before:
                raise AssertionError("a refused input caused an internal error or changed the cluster") from error
            return
        self.accepted += 1
        await self._run_and_render()

    def _objects(self) -> list[list[str]]:
        view = self._live.view
        services = [service.name for service in view.services.values() if not service.removing]
        return [sorted(services), sorted(one.name for one in view.stacks.values())]

    # Entry points

    async def _stack_file(self) -> None:
        self.last = document = odd_json(self._random, STACK)
        await self._deploy(load(as_yaml(document), name="shop").spec)

    async def _apply(self) -> None:
        self.last = stack = odd_record(self._random, self._stack)
        await self._deploy(stack)

    async def _deploy(self, stack: StackSpec) -> None:
        if any(REPLICAS_RUN < service.settings.replicas <= 100_000 for service in stack.services):
            return
        if self._random.random() < 0.2:
            codec.encode(await self._live.plan(stack))
        await self._live.apply(stack)

    async def _docker_update(self) -> None:
        service = self._live.service("hello")
        version = odd_text(self._random, "1") if self._random.random() < 0.05 else str(service.version)
        await self._docker("services/hello/update", odd_json(self._random, SERVICE), version=version)

    async def _docker_create(self) -> None:
        table, body = self._random.choice((("services", SERVICE), ("networks", NETWORK), ("configs", CONFIG)))
        named = {**body, "Name": f"new{self.accepted}", "Labels": _DOCKER_LABELS, "EndpointSpec": {}}
        await self._docker(f"{table}/create", odd_json(self._random, named))

    async def _docker(self, path: str, body: Any, **query: str) -> None:
        self.last = path, body, query
        if any(f'"Replicas": {number}}}' in json.dumps(body) for number in (1001, 65535, 65536)):
            return
        request = DockerRequest(method="POST", path=tuple(path.split("/")), query=query, body=json.dumps(body).encode())
        try:
            response = await self._live.calls.call(WRITE_DOCKER, request, ANN)
        except StackdError as error:
            if http_error(error).status == 500:
                raise AssertionError("a bad request got HTTP 500") from error
            raise
        assert response.status != 500 or b"update out of sequence" in response.body, response.body
        if response.status >= 400:
            raise StackdError("fuzz.refused", response.body.decode())

    async def _command(self) -> None:
        network = NetworkSpec(name="own", driver_options=((VXLAN_OPTION, "7000"),), pools=(Pool(subnet="10.8.0.0/24"),))
        commands: tuple[tuple[Unary[Any, Any], Any], ...] = (
            (control.UPDATE, control.UpdateRequest(name="shop_web", image="web:2", env_add=("B=1",), parallelism=1)),
            (runs.START_RUN, runs.RunRequest(name="shop_report", iteration=1)),
            (runs.STOP_RUN, runs.RunRequest(name="shop_report", iteration=2)),
            (CREATE_NETWORK, NetworkRequest(spec=network)),
            (CREATE_CONFIG, FileRequest(name="own", data=b"1", stack="other")),
            (UPDATE_CLUSTER, ClusterRequest(history=2, address_pools=("10.64.0.0/12",), subnet_bits=24)),
        )
        method, request = self._random.choice(commands)
        self.last = request = odd_record(self._random, request)
        codec.encode(await self._live.calls.call(method, request, ANN))

    async def _operation(self) -> None:
        """Send an odd request, after the valid ones that come before it in the table."""
        at = self._random.randrange(len(_OPERATIONS))
        for method, fields in _OPERATIONS[max(0, at - 2) : at]:
            self.last = request = method.request(**fields)
            try:
                codec.encode(await self._live.calls.call(method, request, ANN))
            except StackdError as error:
                if error.code in INTERNAL_CODES:
                    raise
        method, fields = _OPERATIONS[at]
        self.last = request = Empty() if method.request is Empty else odd_record(self._random, method.request(**fields))
        if not REPLICAS_RUN < getattr(request, "replicas", 0) <= 100_000:
            codec.encode(await self._live.calls.call(method, request, self._random.choice((ANN, ANN, LIMITED))))

    async def _proxy_labels(self) -> None:
        body = {**SERVICE, "Labels": odd_labels(self._random) | _DOCKER_LABELS}
        await self._docker("services/hello/update", body, version=str(self._live.service("hello").version))

    async def _user(self) -> None:
        oidc = OidcBinding(issuer="https://ci.test/api", claims=(("repository_id", "4711"),))
        command = PutUser(name="job", role=UserRole.DEPLOYER, principal=ANN.principal, limit=LIMIT, oidc=oidc)
        self.last = command = odd_record(self._random, command)
        accepted(*await self._live.submit(command))
        codec.encode([manager_views.user_view(user) for user in self._live.view.users.values()])

    async def _limited_user(self) -> None:
        """Send an odd request as the limited user, which must leave the service of the other stack as it is."""
        requests: tuple[tuple[Unary[Any, Any], Any], ...] = (
            (control.APPLY, control.ApplyRequest(stacks=(self._stack,), files=("shop.yaml",), adopt=True)),
            (control.UPDATE, control.UpdateRequest(name="shop_web", image="web:2")),
            (CREATE_SECRET, FileRequest(name=f"shop_{self.accepted}", data=b"1", stack="shop")),
            (WRITE_DOCKER, DockerRequest(method="DELETE", path=("services", "hello"))),
            (READ_DOCKER, DockerRequest(method="GET", path=("services",))),
            (control.STATUS, Empty()),
        )
        method, request = self._random.choice(requests)
        self.last = request = request if request == Empty() else odd_record(self._random, request)
        if any(one.settings.replicas > REPLICAS_RUN for stack in getattr(request, "stacks", ()) for one in stack.services):
            return
        before = self._live.service("hello").spec_version
        codec.encode(await self._live.calls.call(method, request, LIMITED))
        assert self._live.service("hello").spec_version == before

    async def _environment(self) -> None:
        follower = PutSourceRequest(
            name=f"new{self.accepted}",
            new=True,
            git=_REPOSITORY,
            environment="qa",
            suffix="-qa",
            after="staging",
            after_time_ns=9,
        )
        stacks = (load(_PREVIEW, name="pr").spec,)
        commands: tuple[tuple[Unary[Any, Any], Any], ...] = (
            (PUT_SOURCE, follower),
            (APPROVE_SOURCE, ApproveSourceRequest(name="staging", commit="1", at_once=True)),
            (DIFF, DiffRequest(before="staging", after="staging")),
            (control.APPLY, control.ApplyRequest(stacks=stacks, files=("a",), environment="preview", preview_ns=10**9)),
        )
        method, request = self._random.choice(commands)
        odd = odd_record(self._random, msgspec.structs.replace(request, stacks=()) if method is control.APPLY else request)
        self.last = request = msgspec.structs.replace(odd, stacks=stacks, files=("a",)) if method is control.APPLY else odd
        codec.encode(await self._live.calls.call(method, request, ANN))

    async def _one_off(self) -> None:
        options = {"entrypoint": ("env",), "env": ("A=2",), "user": "1:1", "working_dir": "/", "timeout_ns": 10**9, "rows": 9}
        request = runs.RunCommandRequest(name="shop_web", command=("sh", "-c"), detached=True, **options)
        self.last = request = odd_record(self._random, request)
        codec.encode(await first(self._live.calls.stream(runs.RUN_COMMAND, request, ANN), 1))

    async def _node_label(self) -> None:
        self.last = labels = ((ENTRY_LABEL, odd_text(self._random, "80:443")),)
        accepted(*await self._live.submit(UpdateNode(id=NODE, principal=ANN.principal, labels=labels)))

    # Consequences

    async def _run_and_render(self) -> None:
        live = self._live
        await asyncio.sleep(self._random.choice((1, 4)))
        running = [status for status in live.view.statuses.values() if status.state is TaskState.RUNNING]
        if running:
            failed = msgspec.structs.replace(self._random.choice(running), state=TaskState.FAILED, error="exit code 1")
            assert not isinstance(await live.writer.submit(ReportTasks(node_id=NODE, statuses=(failed,))), Rejected)
            await asyncio.sleep(2)
        assert [service.frozen for service in live.view.services.values() if service.frozen] == []
        assert check_state(live.view) == []
        await self._render()

    async def _render(self) -> None:
        calls = self._live.calls
        views: list[tuple[Unary[Any, Any], Any]] = [(method, Empty()) for method in _LISTS]
        views += [(control.SERVICES, control.ListRequest()), (control.TASKS, control.ListRequest())]
        views += [(control.HISTORY, control.HistoryRequest()), (urls.URLS, urls.UrlsRequest(stacks=("shop", "other")))]
        for service in self._live.view.services.values():
            if not service.removing:
                views += [(control.INSPECT, control.NameRequest(name=service.name)), (WHY, WhyRequest(name=service.name))]
        for method, request in views:
            codec.encode(await calls.call(method, request, ANN))
        for table in ("services", "tasks", "networks", "nodes", "configs"):
            assert (await calls.call(READ_DOCKER, DockerRequest(method="GET", path=(table,)), ANN)).status == 200
        codec.encode(await first(calls.stream(WATCH_DASHBOARD, Empty(), ANN), 1))


def play_round(seed: int) -> int:
    """Play the round of `seed`, and return the number of accepted cases. An exception gets a note with the last input."""
    one = Round(seed)
    try:
        run(one.play())
    except BaseException as error:
        error.add_note(f"last input: {one.last!r:.6000}")
        raise
    return one.accepted


if __name__ == "__main__":
    sys.exit(main("tests.fuzz.entry_points", play_round, CASES))
