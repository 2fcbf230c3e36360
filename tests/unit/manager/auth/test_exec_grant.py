"""A deployer who is limited to `shop` runs commands there with the grant `--exec`, and reaches nothing else through them."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import aclosing
from typing import Any

import pytest
from msgspec.structs import replace

from stackd.api.control.exec import EXEC, EXEC_INPUT, ExecInputRequest, ExecRequest
from stackd.api.control.objects import CREATE_SECRET, FileRequest
from stackd.api.control.runs import RUN_COMMAND, RunCommandRequest
from stackd.api.rpc.method import Caller
from stackd.api.rpc.router import RpcRouter
from stackd.base.errors import Refused, StackdError
from stackd.base.levels import FEATURE_LEVEL, OLDEST_LEVEL
from stackd.engine.admit.inputs import PutUser, RaiseLevel, RecordTaskAction, Rejected, RemoveUser, StartOneOff
from stackd.engine.orchestrate.triggered_jobs import current_run
from stackd.engine.slots.slots import spec_of
from stackd.engine.state.nodes.features import CHECKS_COMMANDS_FEATURE
from stackd.engine.state.values import SYSTEM, UserRole
from stackd.manager.auth.authorization import Authorizer
from stackd.manager.dispatcher.exec_streams import ExecStreams
from stackd.spec.stack import CONTAINER, PROCESS, SecretSpec
from tests.support.builders.engine import a_node
from tests.support.builders.live_manager import ANN, LiveManager
from tests.support.simulator.loop import run
from tests.unit.manager.auth.stack_limits_support import CI, DENIED, LIMIT, a_stack, external

pytestmark = pytest.mark.slow

GRANT = replace(LIMIT, may_exec=True)
DEV = replace(CI, limit=GRANT)
BEYOND = "policy.exec"
NFS = {"type": "nfs", "o": "addr=nas.test", "device": ":/blog"}


def requests_for(name: str) -> list[tuple[Any, Any]]:
    """Return the calls of `exec`, `port-forward` and `run`."""
    return [
        (EXEC, ExecRequest(name=name, command=("sh",))),
        (EXEC, ExecRequest(name=name, command=(), port=80)),
        (RUN_COMMAND, RunCommandRequest(name=name, command=("sh",))),
    ]


class Scene:
    """A manager with the stack `blog`, whose node accepts every command and never ends one."""

    def __init__(self, live: LiveManager) -> None:
        self.live = live
        self.sent: list[object] = []
        live.logs.commands = ExecStreams(self.sent.append)
        access = Authorizer(lambda: live.view)
        live.writer.listen(access.notice)
        self.calls = RpcRouter(live.handlers, access=access)

    async def prepare(self) -> None:
        await self.live.submit(RaiseLevel(level=FEATURE_LEVEL))
        await self.put_user(GRANT)
        await self.describe_node("fake", CONTAINER, features=(CHECKS_COMMANDS_FEATURE,))
        for name in ("shared", "only_shop", "blog_manual"):
            await self.calls.call(CREATE_SECRET, FileRequest(name=name, data=b"1"), ANN)
        top = {"volumes": {"data": {}, "nas": {"driver_opts": NFS}}, "secrets": {"shared": {"external": True}}}
        blog = a_stack("blog", top, volumes=["data:/data", "nas:/nas"], secrets=["shared"])
        await self.live.apply(replace(blog, secrets=(*blog.secrets, SecretSpec(name="blog_key", data=b"1"))))

    async def put_user(self, limit: Any, role: UserRole = UserRole.DEPLOYER) -> Any:
        return (await self.live.submit(PutUser(name="ci", role=role, principal=SYSTEM, limit=limit)))[0]

    async def deploy_shop(self, **service: Any) -> None:
        """Deploy as an admin, who can give the stack anything."""
        await self.live.apply(a_stack("shop", **service))
        await self.live.until(lambda: self.live.running_tasks("shop_web") >= 1)

    async def describe_node(self, *executors: str, features: tuple[str, ...]) -> None:
        node = self.live.registration()
        description = replace(node.description, executors=executors, features=("ports-map", *features))
        await self.live.submit(replace(node, description=description))

    async def error(self, method: Any, request: Any, caller: Caller = DEV) -> StackdError | None:
        try:
            async with aclosing(self.calls.stream(method, request, caller)) as pieces:
                await anext(pieces)
        except StackdError as error:
            return error
        return None

    async def codes(self, name: str = "shop_web", caller: Caller = DEV) -> set[str]:
        errors = [await self.error(method, request, caller) for method, request in requests_for(name)]
        return {error.code if error else "" for error in errors}


def play(scenario: Callable[[Scene], Awaitable[None]]) -> None:
    async def main() -> None:
        async with LiveManager().running() as live:
            scene = Scene(live)
            await scene.prepare()
            await scenario(scene)

    run(main())


@pytest.mark.parametrize(
    "service",
    [
        {},
        {"volumes": ["/srv/shop/uploads:/uploads", "/etc/localtime:/etc/localtime:ro"]},
        {"top": {"volumes": {"data": {}}}, "volumes": ["data:/data"]},
        {"top": {"volumes": {"nas": {"driver_opts": NFS | {"device": ":/shop"}}}}, "volumes": ["nas:/nas"]},
        external("volumes", "legacy"),
        external("secrets", "only_shop"),
    ],
)
def test_granted_user_runs_commands_in_a_task_that_has_only_what_is_the_users(service: dict[str, Any]) -> None:
    async def scenario(scene: Scene) -> None:
        await scene.deploy_shop(**service)
        assert await scene.codes() == {""}
        assert await scene.error(EXEC, ExecRequest(name="shop_web.1", command=("sh",), user="0")) is None
        audited = [event.message for event in scene.live.view.events_after(0) if event.principal == DEV.principal]
        assert audited[:3] == [
            "exec of sh",
            "forwarding a connection to port 80",
            "one-off run of sh with the settings of shop_web",
        ]

    play(scenario)


@pytest.mark.parametrize(
    ("service", "reason"),
    [
        ({"volumes": ["/srv/blog:/data:ro"]}, "bind-mounts /srv/blog, which is not on the user's allowlist"),
        ({"volumes": ["/srv/shop/{{.Node.Hostname}}:/data"]}, "bind-mounts /srv/shop/{{"),
        ({"volumes": ["/var/run/docker.sock:/var/run/docker.sock"]}, "docker.sock"),
        ({"cap_add": ["SYS_ADMIN"]}, "SYS_ADMIN"),
        ({"privileged": True}, "privileged"),
        ({"security_opt": ["no-new-privileges=false"]}, "no-new-privileges=false"),
        ({"network_mode": "host"}, "host network"),
        (external("secrets", "blog_key"), 'the secret "blog_key" of another stack'),
        (external("secrets", "shared"), 'shares the secret "shared"'),
        (external("secrets", "blog_manual"), 'the secret "blog_manual"'),
        (external("volumes", "blog_data"), 'shares the volume "blog_data"'),
        (external("volumes", "blog_old"), 'the volume "blog_old" of another stack'),
        ({"top": {"volumes": {"nas": {"driver_opts": NFS}}}, "volumes": ["nas:/nas"]}, 'storage of the volume "shop_nas"'),
    ],
)
def test_task_with_more_than_the_user_has_is_refused_except_to_an_admin(service: dict[str, Any], reason: str) -> None:
    async def scenario(scene: Scene) -> None:
        await scene.describe_node("docker", CONTAINER, features=())
        await scene.deploy_shop(**service)
        for method, request in requests_for("shop_web"):
            error = await scene.error(method, request)
            assert error is not None
            assert (error.code, reason in error.message) == (BEYOND, True), error.message
        assert scene.sent == []
        assert await scene.codes(caller=ANN) == {""}

    play(scenario)


def test_old_task_is_judged_by_its_own_spec_during_an_update() -> None:
    async def scenario(scene: Scene) -> None:
        await scene.deploy_shop(volumes=["/srv/blog:/data"])
        scene.live.node_works = False
        await scene.live.apply(a_stack("shop", deploy={"update_config": {"order": "start-first"}}))
        error = await scene.error(EXEC, ExecRequest(name="shop_web", command=("sh",)))
        assert error is not None
        assert error.code == BEYOND

    play(scenario)


def test_task_in_the_network_of_a_service_with_host_access_is_refused() -> None:
    async def scenario(scene: Scene) -> None:
        await scene.describe_node("docker", CONTAINER, features=())
        services = {"vpn": {"image": "vpn:1", "cap_add": ["NET_ADMIN"]}, "web": {"image": "a:1", "network_mode": "service:vpn"}}
        await scene.deploy_shop(top={"services": services})
        assert await scene.codes() == {BEYOND}

    play(scenario)


@pytest.mark.parametrize(
    ("features", "executor", "code"),
    [(("namespaces",), CONTAINER, ""), ((), CONTAINER, BEYOND), (("namespaces",), PROCESS, BEYOND)],
)
def test_without_docker_a_task_needs_an_image_and_its_own_network(features: tuple[str, ...], executor: str, code: str) -> None:
    async def scenario(scene: Scene) -> None:
        await scene.describe_node(PROCESS, CONTAINER, features=features)
        await scene.deploy_shop(command=["serve"], **{"x-stackd": {"executor": executor}})
        assert await scene.codes() == {code}

    play(scenario)


def test_one_off_command_avoids_a_node_where_it_would_have_the_hosts_network() -> None:
    async def scenario(scene: Scene) -> None:
        await scene.deploy_shop()
        first = scene.live.registration()
        rootless = replace(first.description, hostname="host2", executors=(PROCESS, CONTAINER))
        await scene.live.submit(replace(first, id=a_node(2).id, node=a_node(2), description=rootless))
        assert await scene.error(RUN_COMMAND, RunCommandRequest(name="shop_web", command=("sh",), detached=True)) is None
        (job,) = scene.live.view.one_offs_of_stack("shop")
        assert spec_of(scene.live.view, job.spec).placement.constraints == (f"node.id != {a_node(2).id}",)

    play(scenario)


def test_task_with_a_host_path_is_refused_on_a_node_of_the_previous_release() -> None:
    async def scenario(scene: Scene) -> None:
        await scene.describe_node("docker", CONTAINER, features=())
        await scene.deploy_shop(volumes=["/srv/shop/uploads:/uploads"])
        assert "host1, whose stackd is too old" in str(await scene.error(*requests_for("shop_web")[0]))

    play(scenario)


def test_node_checks_a_one_off_command_against_the_users_allowlist() -> None:
    async def scenario(scene: Scene) -> None:
        await scene.deploy_shop(volumes=["/srv/shop/uploads:/uploads"])
        await scene.error(RUN_COMMAND, RunCommandRequest(name="shop_web", command=("sh",), detached=True))
        assert [job.allowed for job in scene.live.view.one_offs_of_stack("shop")] == [("/srv/shop",)]

    play(scenario)


def test_grant_opens_no_other_stack_no_file_copy_and_nobody_elses_session() -> None:
    async def scenario(scene: Scene) -> None:
        await scene.deploy_shop()
        blog = scene.live.view.service_named("blog_web")
        (task,) = scene.live.view.tasks_of_service(blog.id)
        for name in ("blog_web", "blog_web.1", blog.id, task.id, task.id[:8]):
            assert await scene.codes(name) == {DENIED}
        copy = await scene.error(EXEC, ExecRequest(name="shop_web", command=(), request="HEAD archive?path=/"))
        assert copy is not None
        assert copy.code == DENIED
        async with aclosing(scene.calls.stream(*requests_for("blog_web")[0], ANN)) as pieces:
            session = (await anext(pieces)).session
            with pytest.raises(StackdError, match="already exited"):
                await scene.calls.call(EXEC_INPUT, ExecInputRequest(session=session, data=b"id\n"), DEV)

    play(scenario)


def test_only_a_deployer_with_the_grant_and_a_deployers_certificate_runs_commands() -> None:
    async def scenario(scene: Scene) -> None:
        await scene.deploy_shop()
        assert await scene.codes(caller=replace(DEV, role=UserRole.VIEWER)) == {DENIED}
        assert (await scene.put_user(GRANT, UserRole.VIEWER)).code == "cluster.user.limit"
        await scene.put_user(LIMIT)
        assert await scene.codes(caller=CI) == {DENIED}

    play(scenario)


REVOCATIONS = {
    "no grant": PutUser(name="ci", role=UserRole.DEPLOYER, principal=SYSTEM, limit=LIMIT),
    "other stacks": PutUser(name="ci", role=UserRole.DEPLOYER, principal=SYSTEM, limit=replace(GRANT, stacks=("docs",))),
    "removed": RemoveUser(name="ci", principal=SYSTEM),
}


@pytest.mark.parametrize("revocation", REVOCATIONS)
def test_revocation_ends_sessions_stops_one_off_commands_and_refuses_waiting_requests(revocation: str) -> None:
    async def scenario(scene: Scene) -> None:
        async def attend(method: Any, request: Any) -> None:
            async for _ in scene.calls.stream(method, request, DEV):
                pass

        live = scene.live
        await scene.deploy_shop()
        task = next(iter(live.view.tasks_of_service(live.view.service_named("shop_web").id)))
        sessions = [asyncio.create_task(attend(*call)) for call in requests_for("shop_web")]
        await asyncio.sleep(5)
        await live.submit(REVOCATIONS[revocation])
        assert {type(end) for end in await asyncio.gather(*sessions, return_exceptions=True)} == {Refused}
        await asyncio.sleep(5)
        assert sum(getattr(message, "cancel", False) for message in scene.sent) == 3
        assert [current_run(job) for job in live.view.one_offs_of_stack("shop")] == [None]

        late = await live.submit(
            RecordTaskAction(task=task.id, deed="exec of sh", principal=DEV.principal),
            StartOneOff(name="shop_web-run-1", service="shop_web", command=("sh",), principal=DEV.principal),
        )
        assert [(type(reply), reply.code) for reply in late] == [(Rejected, DENIED)] * 2

    play(scenario)


def test_grant_is_refused_while_a_manager_of_the_previous_release_would_drop_it() -> None:
    async def main() -> None:
        async with LiveManager().running() as live:
            await live.submit(RaiseLevel(level=OLDEST_LEVEL))
            assert isinstance(await Scene(live).put_user(GRANT), Rejected)

    run(main())
