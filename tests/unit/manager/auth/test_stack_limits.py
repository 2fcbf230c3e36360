"""Tests of a user who is limited to the stacks `shop` and `shop-pr-*`, on a manager that also runs the stack `blog`."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import aclosing
from typing import Any

import msgspec
import pytest

from stackd.api.control import backups, images, runs, sources, stats
from stackd.api.control import service as control
from stackd.api.control.builders import SOURCE_WAITS, SourceWaitsRequest
from stackd.api.control.commits import COMMIT_RESULT, CommitResultRequest
from stackd.api.control.dashboard import WATCH_DASHBOARD
from stackd.api.control.logs import LOGS, LogsRequest
from stackd.api.control.networks import CREATE_NETWORK, NETWORKS, NetworkRequest
from stackd.api.control.objects import (
    CONFIGS,
    CREATE_CONFIG,
    CREATE_SECRET,
    INSPECT_CONFIG,
    REMOVE_OBJECT,
    SECRETS,
    UPDATE_CONTENT,
    ContentRequest,
    FileRequest,
    RemoveRequest,
)
from stackd.api.control.requests import REQUESTS, RequestSearch
from stackd.api.control.urls import URLS, UrlsRequest
from stackd.api.control.usage_history import USAGE_HISTORY, UsageHistoryRequest
from stackd.api.control.volumes import RELEASE_VOLUME, REMOVE_VOLUME, VOLUMES, ReleaseVolumeRequest, RemoveVolumeRequest
from stackd.api.control.why import WHY, WhyRequest
from stackd.api.rpc.method import Caller, Empty, Streaming
from stackd.api.rpc.router import handlers_of
from stackd.base.errors import StackdError
from stackd.base.levels import FEATURE_LEVEL
from stackd.base.time import Instant
from stackd.engine.admit.inputs import PutUser, RaiseLevel, Rejected, RemoveUser, SetImages
from stackd.engine.state.values import SYSTEM, PushedImage, UserRole
from stackd.manager.images.push import ImagePushHandlers
from stackd.spec.stack import ExternalKind, NetworkSpec, SecretSpec, StackSpec
from tests.support.builders.live_manager import ANN, LiveManager
from tests.support.simulator.loop import run
from tests.unit.manager.auth.stack_limits_support import CI, DENIED, LIMIT, LIMITED, a_stack, docker, external

pytestmark = pytest.mark.slow


def with_secret(stack: StackSpec, name: str, **fields: Any) -> StackSpec:
    return msgspec.structs.replace(stack, secrets=(SecretSpec(name=name, data=b"s3cret", **fields),))


def route(host: str, **rules: Any) -> dict[str, Any]:
    return {"x-stackd": {"route": {"host": host, "port": 80, **rules}}}


def labels(rule: str = "Host(`a.pr.test`)", **more: str) -> dict[str, Any]:
    found = {"routers.r.rule": rule, "services.r.loadbalancer.server.port": "80", **more}
    return {"deploy": {"labels": {f"traefik.http.{name}": value for name, value in found.items()}}}


class Scene:
    """A manager with the stacks `shop` and `blog`, and with manual objects of nobody, of the blog and of the shop."""

    def __init__(self, live: LiveManager) -> None:
        self.live = live

    async def prepare(self) -> None:
        live = self.live
        live.handlers.update(handlers_of(ImagePushHandlers(None, live.writer)))
        await live.submit(RaiseLevel(level=FEATURE_LEVEL))
        await live.submit(PutUser(name="ci", role=UserRole.DEPLOYER, principal=SYSTEM, limit=LIMIT))
        for name in ("shared", "blog_manual", "shop_manual"):
            await live.calls.call(CREATE_SECRET, FileRequest(name=name, data=b"1"), ANN)
            await live.calls.call(CREATE_CONFIG, FileRequest(name=name, data=b"1"), ANN)
            await live.calls.call(CREATE_NETWORK, NetworkRequest(spec=NetworkSpec(name=name)), ANN)
        for name in ("blog", "shop"):
            stack = a_stack(
                name, {"volumes": {"data": {}}}, volumes=["data:/data"], environment={"A": name}, **route(f"{name}.test")
            )
            await live.apply(with_secret(stack, f"{name}_key"))
        await live.until(lambda: live.running_tasks("blog_web") == live.running_tasks("shop_web") == 1)

    async def call(self, method: Any, request: Any) -> Any:
        """Call a method as the limited user. Of a stream, return the first message."""
        if not isinstance(method, Streaming):
            return await self.live.calls.call(method, request, CI)
        async with aclosing(self.live.calls.stream(method, request, CI)) as items:
            return await anext(items, None)

    async def code(self, method: Any, request: Any) -> str:
        """Return the error code of a call by the limited user, or ""."""
        try:
            response = await self.call(method, request)
        except StackdError as error:
            return error.code
        return f"HTTP {response.status}" if getattr(response, "status", 200) >= 400 else ""

    async def apply(self, stack: StackSpec, **fields: Any) -> str:
        return await self.code(control.APPLY, control.ApplyRequest(stacks=(stack,), files=("x.yaml",), **fields))

    async def push(self, name: str, caller: Caller = CI, content: str = "1", **fields: Any) -> str:
        image = PushedImage(name=name, content=content, size_bytes=1, pushed_at=Instant(1), ids=(content,))
        (reply,) = await self.live.submit(SetImages(principal=caller.principal, role=caller.role, images=(image,), **fields))
        return reply.code if isinstance(reply, Rejected) else ""

    def objects(self) -> list[object]:
        view = self.live.view
        return [list(table.values()) for table in (view.stacks, view.services, view.networks, view.configs, view.secrets)]


def in_scene(scenario: Callable[[Scene], Awaitable[None]]) -> None:
    async def main() -> None:
        async with LiveManager().running() as live:
            scene = Scene(live)
            await scene.prepare()
            await scenario(scene)

    run(main())


def requests_about(scene: Scene, stack: str) -> list[tuple[Any, Any]]:
    """Return a request for each way to name a stack or one of its things."""
    service, volume, manual = scene.live.service(f"{stack}_web"), f"{stack}_data", f"{stack}_manual"
    task = scene.live.view.tasks_of_service(service.id)[0]
    named = control.NameRequest(name=service.name)
    return [
        *((LOGS, LogsRequest(name=name)) for name in (service.name, service.id, task.id, task.id[:8])),
        *((WHY, WhyRequest(name=name)) for name in (service.name, f"{service.name}.1", task.id)),
        *((method, control.ListRequest(stack=stack)) for method in (control.SERVICES, control.TASKS, control.WATCH)),
        (control.TASKS, control.ListRequest(service=service.id)),
        (control.EVENTS, control.EventsRequest(stack=stack)),
        (control.INSPECT, named),
        (LOGS, LogsRequest(name=stack, grep="a")),
        *((REQUESTS, RequestSearch(names=(name,))) for name in (stack, service.name, task.id)),
        (stats.STATS, stats.StatsRequest(services=(service.name,))),
        (stats.STATS_HISTORY, stats.StatsHistoryRequest(stack=stack)),
        (USAGE_HISTORY, UsageHistoryRequest(since=Instant(0), stack=stack)),
        *((method, runs.RunRequest(name=service.name)) for method in (runs.START_RUN, runs.STOP_RUN)),
        (INSPECT_CONFIG, control.NameRequest(name=manual)),
        (control.PLAN, control.PlanRequest(stacks=(a_stack(stack),), files=("x.yaml",))),
        docker("POST", f"services/{service.id[:8]}/update", {}, version="0"),
        (control.SCALE, control.ScaleRequest(name=service.name, replicas=1)),
        (control.UPDATE, control.UpdateRequest(name=service.name, env_add=(f"A={stack}",))),
        (control.UPDATE, control.UpdateRequest(name=service.name, force=True)),
        (control.SET_STOPPED, control.SetStoppedRequest(stopped=False, services=(service.name,))),
        (control.SET_STOPPED, control.SetStoppedRequest(stopped=False, stacks=(service.stack,))),
        (control.PAUSE, control.PauseRequest(name=service.name)),
        (control.ROLLBACK, named),
        (UPDATE_CONTENT, ContentRequest(kind=ExternalKind.SECRET, name=manual, data=b"1")),
        (REMOVE_OBJECT, RemoveRequest(kind=ExternalKind.CONFIG, name=manual)),
        docker("POST", f"secrets/{stack}_key/update", {}, version="0"),
        docker("DELETE", f"networks/{scene.live.view.networks[manual].id}"),
        (backups.BACK_UP_VOLUME, backups.BackupRequest(volume=volume)),
        (backups.SNAPSHOTS, backups.SnapshotsRequest(volume=volume)),
        (backups.RESTORE_VOLUME, backups.RestoreRequest(volume=volume, name="shop_copy")),
        (backups.RESTORE_VOLUME, backups.RestoreRequest(volume="shop_data", name=f"{stack}_copy")),
        (backups.RESUME_BACKUPS, backups.ResumeBackupsRequest(volume=volume)),
        (backups.MOVE_VOLUME, backups.MoveRequest(volume=volume, to="host1")),
        (RELEASE_VOLUME, ReleaseVolumeRequest(name=volume)),
        (REMOVE_VOLUME, RemoveVolumeRequest(name=volume)),
        (control.APPLY, control.ApplyRequest(stacks=(a_stack(stack),), files=("x.yaml",))),
        (control.REMOVE_SERVICE, named),
        docker("DELETE", f"services/{service.name}"),
        (control.REMOVE_STACK, control.NameRequest(name=stack)),
    ]


def test_restricted_users_request_is_refused_if_it_names_an_object_of_another_stack() -> None:
    async def scenario(scene: Scene) -> None:
        before = scene.objects()
        assert [
            request for method, request in requests_about(scene, "blog") if await scene.code(method, request) != DENIED
        ] == []
        assert scene.objects() == before
        own = requests_about(scene, "shop")
        assert [request for method, request in own if await scene.code(method, request) in (DENIED, LIMITED)] == []
        assert "shop" not in scene.live.view.stacks

    in_scene(scenario)


def test_lists_show_a_restricted_user_only_objects_of_its_own_stacks() -> None:
    async def scenario(scene: Scene) -> None:
        await scene.live.deploy_from_source(a_stack("blog-api"), source="blog-git")
        await scene.push("blog:2", ANN)
        await scene.push("shop:2")
        lists = (control.STATUS, control.STACKS, NETWORKS, CONFIGS, SECRETS, VOLUMES)
        requests: list[tuple[Any, Any]] = [(method, Empty()) for method in (*lists, images.PUSHED_IMAGES, WATCH_DASHBOARD)]
        requests += [(method, control.ListRequest()) for method in (control.SERVICES, control.TASKS, control.WATCH)]
        requests += [(control.SERVICES, control.ListRequest(names=("shop_web", "blog_web")))]
        requests += [(URLS, UrlsRequest(stacks=("shop", "blog")))]
        requests += [(control.HISTORY, control.HistoryRequest(limit=1)), (control.EVENTS, control.EventsRequest(limit=1))]
        requests += [docker("GET", table) for table in ("services", "tasks", "networks", "configs", "secrets")]
        for method, request in requests:
            shown = repr(await scene.call(method, request))
            assert [word for word in ("shop", "blog", "shared") if word in shown] == ["shop"], (method.name, request)
        assert [stack.name for stack in (await scene.call(control.STATUS, Empty())).stacks] == ["shop"]
        assert (await scene.call(sources.SOURCES, Empty())).items == ()
        assert (await scene.call(SOURCE_WAITS, SourceWaitsRequest(sources=("blog-git",)))).items == ()
        task = scene.live.view.tasks_of_service(scene.live.service("blog_web").id)[0].id
        for path in ("services/blog_web", f"tasks/{task}", f"containers/{task}", "configs/shared", "networks/blog_default"):
            assert (await scene.call(*docker("GET", path))).status == 404, path

    in_scene(scenario)


def test_error_for_an_unknown_service_suggests_only_the_users_services() -> None:
    async def scenario(scene: Scene) -> None:
        with pytest.raises(StackdError) as raised:
            await scene.call(control.INSPECT, control.NameRequest(name="web"))
        assert (raised.value.code, raised.value.hint) == ("service.unknown", 'did you mean "shop_web"?')

    in_scene(scenario)


NFS = {"volumes": {"it": {"driver_opts": {"type": "nfs", "o": "addr=nas.test", "device": ":/blog"}}}}
AUTH = "middlewares.m.forwardauth.address"
USES: list[tuple[dict[str, Any], str]] = [
    *((external(kind, "shop_manual"), "") for kind in ("secrets", "configs", "networks")),
    *((external(kind, name), LIMITED) for kind in ("secrets", "configs", "networks") for name in ("shared", "blog_manual")),
    (external("secrets", "shop_key"), ""),
    (external("secrets", "blog_key"), LIMITED),
    (external("networks", "blog_default"), LIMITED),
    (external("volumes", "shop_data"), ""),
    *((external("volumes", name), LIMITED) for name in ("blog_data", "blog_old", "other", "{{.Service.Labels.v}}")),
    ({"top": {"volumes": {"it": {"name": "{{.Service.Name}}-{{.Task.Slot}}"}}}, "volumes": ["it:/it"]}, ""),
    ({"top": NFS, "volumes": ["it:/it"]}, LIMITED),
    ({"top": {"networks": {"it": {"name": "proxy"}}}, "networks": ["it"]}, LIMITED),
    ({"top": {"networks": {"it": {"name": "blog_default"}}}, "networks": ["it"]}, LIMITED),
    ({"volumes": ["/srv/shop/a:/a"]}, ""),
    ({"volumes": ["/srv/blog:/a"]}, "policy.path"),
    ({"mac_address": "02:42:ac:11:00:02"}, LIMITED),
    ({"privileged": True}, "policy.host"),
    (route("a.pr.test"), ""),
    (route("shop.test", path="/new"), ""),
    *((route(host), LIMITED) for host in ("free.test", "a.b.pr.test", "*.test")),
    (route("blog.test", path="/login"), LIMITED),
    (route("a.pr.test", tls="shared"), LIMITED),
    (route("a.pr.test", users="blog_key"), LIMITED),
    (labels(), ""),
    (labels("Host(`free.test`)"), LIMITED),
    (labels("HostRegexp(`.+`)"), LIMITED),
    (labels(**{"routers.r.middlewares": "of-the-blog"}), LIMITED),
    (labels(**{"routers.r.middlewares": "m", AUTH: "http://web/check"}), ""),
    (labels(**{"routers.r.middlewares": "m", AUTH: "http://blog_web/admin"}), LIMITED),
]


def test_restricted_users_stack_may_use_only_objects_that_belong_to_that_user() -> None:
    async def scenario(scene: Scene) -> None:
        wrong = []
        for at, (arguments, expected) in enumerate(USES):
            before, name = scene.objects(), f"shop-pr-{at}"
            code = await scene.apply(a_stack(name, **arguments), adopt=True)
            if code != expected or (code and scene.objects() != before):
                wrong.append((arguments, code))
            if not code:
                await scene.call(control.REMOVE_STACK, control.NameRequest(name=name))
                await scene.live.until(lambda: len(scene.live.view.services) == 2 and len(scene.live.view.networks) == 5)
        assert wrong == []

    in_scene(scenario)


def test_plan_reports_what_apply_would_refuse_for_a_restricted_user_with_the_stack_file_key() -> None:
    async def scenario(scene: Scene) -> None:
        request = control.PlanRequest(stacks=(a_stack("shop", **external("volumes", "blog_data")),), files=("x.yaml",))
        (violation,) = (await scene.call(control.PLAN, request)).violations
        assert violation.message == 'shop_web may not use the volume "blog_data": ci is limited to the stacks shop, shop-pr-*'
        assert violation.key == "services.web.volumes./it"

    in_scene(scenario)


def test_object_that_an_admin_has_given_to_a_stack_stays_usable_but_cannot_be_changed() -> None:
    async def scenario(scene: Scene) -> None:
        await scene.live.apply(a_stack("shop", **external("secrets", "shared")))
        assert await scene.apply(a_stack("shop-pr-1", **external("secrets", "shared"))) == ""
        change = ContentRequest(kind=ExternalKind.SECRET, name="shared", data=b"2")
        assert await scene.code(UPDATE_CONTENT, change) == DENIED
        assert await scene.apply(with_secret(a_stack("shop-pr-1"), "shared"), adopt=True) == LIMITED

    in_scene(scenario)


def test_restricted_user_cannot_change_its_own_secret_while_another_stack_uses_it() -> None:
    async def scenario(scene: Scene) -> None:
        await scene.live.apply(a_stack("blog", **external("secrets", "shop_key")))
        changed = msgspec.structs.replace(a_stack("shop"), secrets=(SecretSpec(name="shop_key", data=b"new"),))
        assert await scene.apply(changed) == LIMITED

    in_scene(scenario)


def test_user_restricted_to_shop_cannot_use_the_names_of_the_stack_shop_admin() -> None:
    async def scenario(scene: Scene) -> None:
        await scene.live.apply(a_stack("shop_admin"))
        assert await scene.apply(a_stack("shop", **external("volumes", "shop_admin_data"))) == LIMITED
        assert await scene.apply(a_stack("shop", key="admin_web")) == LIMITED
        stack = a_stack("shop")
        sharing = msgspec.structs.replace(stack.services[0].task, networks=(), network_of="admin_web")
        services = (msgspec.structs.replace(stack.services[0], task=sharing),)
        assert await scene.apply(msgspec.structs.replace(stack, services=services)) == LIMITED

    in_scene(scenario)


def test_restricted_users_service_cannot_impersonate_the_authentication_service_of_another_stack() -> None:
    async def scenario(scene: Scene) -> None:
        guarded = labels("Host(`blog.test`)", **{"routers.r.middlewares": "m,sso", AUTH: "http://login/check"})
        await scene.live.apply(a_stack("blog", **guarded))
        assert await scene.apply(a_stack("shop-pr-1", key="login")) == LIMITED
        assert await scene.apply(a_stack("shop-pr-1", **labels(**{"middlewares.sso.compress": "true"}))) == LIMITED
        assert await scene.apply(a_stack("shop-pr-1", **labels(**{"middlewares.m.compress": "true"}))) == ""

    in_scene(scenario)


def test_restricted_user_needs_a_separate_permission_to_deploy_encrypted_files() -> None:
    async def scenario(scene: Scene) -> None:
        assert await scene.apply(with_secret(a_stack("shop"), "shop_key", encrypted="blog.enc.yaml")) == DENIED

    in_scene(scenario)


def test_restricted_users_new_objects_must_belong_to_or_be_named_after_one_of_its_stacks() -> None:
    async def scenario(scene: Scene) -> None:
        def service(name: str, stack: str) -> tuple[Any, Any]:
            label = {"com.docker.stack.namespace": stack} if stack else {}
            return docker(
                "POST", "services/create", {"Name": name, "Labels": label, "TaskTemplate": {"ContainerSpec": {"Image": "a"}}}
            )

        names = (("shop_a", "shop"), ("shop_b", ""), ("blog_a", "shop"), ("shop_c", "blog"))
        assert [await scene.code(*service(*one)) for one in names] == ["", LIMITED, LIMITED, LIMITED]
        files = [FileRequest(name=name, data=b"1", stack=stack) for name, stack in (*names, ("plain", ""))]
        assert [await scene.code(CREATE_SECRET, one) for one in files] == ["", "", LIMITED, LIMITED, LIMITED]

    in_scene(scenario)


def test_image_pushed_by_a_restricted_user_is_never_used_by_another_stack() -> None:
    async def scenario(scene: Scene) -> None:
        await scene.push("base:1", ANN)
        assert [await scene.push(name, content="2") for name in ("blog:1", "base:1", "shop:1")] == [LIMITED, LIMITED, ""]
        assert await scene.push("shop:2", archive_names=("blog:1",)) == LIMITED
        assert await scene.push("shop:2", removed=("base:1",)) == LIMITED
        assert await scene.push("base:1") == ""  # the same content
        assert await scene.push("blog:2") == ""
        with pytest.raises(StackdError, match='blog_web may not run the image "blog:2"'):
            await scene.live.apply(a_stack("blog", image="docker.io/library/blog:2"))
        await scene.live.apply(a_stack("blog", image="base:1"))
        assert await scene.apply(a_stack("shop", image="blog:2")) == ""
        await scene.push("blog:2", ANN, content="3")
        await scene.live.apply(a_stack("blog", image="blog:2"))

    in_scene(scenario)


def test_restricted_user_may_sync_a_git_source_that_has_one_of_that_users_stacks() -> None:
    async def scenario(scene: Scene) -> None:
        await scene.live.deploy_from_source(a_stack("shop-pr-1"), source="own")
        await scene.live.deploy_from_source(a_stack("shop-pr-2"), a_stack("wiki"), source="mixed")
        await scene.live.deploy_from_source(a_stack("mail"), source="other")
        requests = [control.SyncRequest(source=name) for name in ("own", "mixed", "other", "")]
        requests.append(control.SyncRequest(source="own", adopt=True))
        assert [await scene.code(control.SYNC, one) == DENIED for one in requests] == [False, False, True, True, True]
        asked = [CommitResultRequest(source=name, commit="abcdef0") for name in ("own", "mixed", "other")]
        assert [await scene.code(COMMIT_RESULT, one) == DENIED for one in asked] == [False, False, True]

    in_scene(scenario)


def test_command_of_a_restricted_user_who_was_just_removed_does_not_run_with_unrestricted_access() -> None:
    async def scenario(scene: Scene) -> None:
        await scene.live.submit(RemoveUser(name="ci", principal=SYSTEM))
        assert await scene.push("blog:1") == DENIED

    in_scene(scenario)


def test_limited_user_cannot_set_a_backup_command_that_could_run_in_another_stacks_task() -> None:
    def shop(volume: str, before: str = "", **service: Any) -> StackSpec:
        backup = {"x-stackd": {"backup": {"schedule": "0 3 * * *", "before": before}}} if before else {}
        return a_stack("shop", **external("volumes", volume), **backup, **service)

    async def scenario(scene: Scene) -> None:
        assert await scene.apply(shop("shop_data", "dump")) == ""
        await scene.live.apply(shop("blog_data"))
        assert await scene.apply(shop("blog_data", "dump")) == LIMITED
        await scene.live.apply(shop("blog_data", "dump"))
        assert await scene.apply(shop("blog_data", "dump", command=["new"])) == ""
        assert await scene.apply(shop("blog_data", "other")) == LIMITED

    in_scene(scenario)


@pytest.mark.parametrize(
    ("alias", "code"),
    [("blog_web", LIMITED), ("tasks.BLOG_web", LIMITED), ("pay.example.com", LIMITED), ("a.pr.test", ""), ("db.internal", "")],
)
def test_limited_user_cannot_add_the_names_of_others_as_aliases_on_a_shared_network(alias: str, code: str) -> None:
    def with_alias(network: str, name: str) -> StackSpec:
        return a_stack("shop", {"networks": {"shared": {"external": True}}}, networks={network: {"aliases": [name]}})

    async def scenario(scene: Scene) -> None:
        await scene.live.apply(with_alias("shared", "db.internal"))
        assert await scene.apply(with_alias("shared", alias)) == code
        assert await scene.apply(with_alias("default", alias)) == ""

    in_scene(scenario)
