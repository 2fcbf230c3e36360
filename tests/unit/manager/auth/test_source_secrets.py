"""Tests that a deployer can't get at a git source's secrets with `--override` or `--adopt`."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import msgspec
import pytest

from stackd.api.control import service as control
from stackd.api.rpc.method import Caller
from stackd.base.errors import StackdError
from stackd.base.levels import FEATURE_LEVEL
from stackd.engine.admit.inputs import PutSource, PutUser, RaiseLevel, RemoveStack, UpdateCluster
from stackd.engine.state.host_policy import EVERYTHING
from stackd.engine.state.model import Source
from stackd.engine.state.values import SYSTEM, SourceKind, UserRole
from stackd.spec.stack import StackSpec
from tests.support.builders.live_manager import ANN, LiveManager, play
from tests.support.builders.planned_source import PlannedSource, app
from tests.support.simulator.loop import run
from tests.unit.manager.auth.source_secrets_support import DEPLOYER, adopt, using_key
from tests.unit.manager.auth.stack_limits_support import a_stack, docker, external

REFUSED = "policy.secret"

Try = Callable[..., Awaitable[str]]


def with_source(scenario: Callable[[Try], Awaitable[None]], *more: StackSpec) -> None:
    """Run a scenario on a source whose stack `shop` has a secret, which `api` uses too and `plain` doesn't."""

    async def main() -> None:
        async with LiveManager().running() as live:

            async def code(method: Any, request: Any, caller: Caller = DEPLOYER) -> str:
                try:
                    response = await live.calls.call(method, request, caller)
                except StackdError as error:
                    return error.code
                return response.body.decode() if getattr(response, "status", 200) >= 400 else ""

            await live.submit(RaiseLevel(level=FEATURE_LEVEL), UpdateCluster(principal=SYSTEM, disallow=EVERYTHING))
            await live.submit(PutUser(name="dev", role=UserRole.DEPLOYER, principal=SYSTEM))
            await live.submit(PutSource(source=Source(name="main", kind=SourceKind.GIT, location="/repo"), principal=SYSTEM))
            await live.deploy_from_source(using_key("shop", b"s3cret"), using_key("api"), a_stack("plain"), *more)
            await scenario(code)

    run(main())


def test_manual_override_cannot_change_a_service_that_uses_a_secret_from_a_git_source() -> None:
    async def scenario(code: Try) -> None:
        def update(name: str) -> tuple[Any, Any]:
            return control.UPDATE, control.UpdateRequest(name=name, image="other:1", override=True)

        assert [await code(*update(name)) for name in ("shop_web", "api_web", "plain_web")] == [REFUSED, REFUSED, ""]
        container = {"Image": "a", "Secrets": [{"SecretID": "shop_key", "SecretName": "shop_key", "File": {"Name": "key"}}]}
        body = {
            "Name": "shop_x",
            "Labels": {"com.docker.stack.namespace": "shop"},
            "TaskTemplate": {"ContainerSpec": container},
        }
        method, request = docker("POST", "services/create", body)
        assert await code(method, msgspec.structs.replace(request, override=True)) == REFUSED
        assert await code(control.SCALE, control.ScaleRequest(name="shop_web", replicas=2, override=True)) == ""
        assert await code(control.UPDATE, control.UpdateRequest(name="shop_web", force=True)) == ""
        assert await code(control.UPDATE, control.UpdateRequest(name="shop_web", parallelism=2, override=True)) == ""
        assert await code(*update("shop_web"), ANN) == ""

    with_source(scenario)


def test_taking_over_a_stack_from_a_git_source_requires_knowing_the_content_of_its_secrets() -> None:
    async def scenario(code: Try) -> None:
        guesses = (using_key("shop"), using_key("shop", b"guess"), a_stack("shop"), using_key("mine", b"guess"))
        assert [await code(*adopt(stack)) for stack in guesses] == [REFUSED] * len(guesses)
        assert await code(*adopt(using_key("shop", b"s3cret", command=["new"]))) == ""
        assert await code(*adopt(using_key("shop", b"rotated"))) == ""

    with_source(scenario)


def test_service_taken_over_from_a_git_source_keeps_another_stacks_secret_only_while_the_service_is_unchanged() -> None:
    async def scenario(code: Try) -> None:
        changed = using_key("api", command=["cat", "/run/secrets/it"])
        assert [await code(*adopt(stack)) for stack in (changed, using_key("api"), changed)] == [REFUSED, "", REFUSED]
        assert await code(*adopt(using_key("plain"))) == REFUSED
        assert await code(*adopt(a_stack("plain", command=["new"]))) == ""

    with_source(scenario)


def test_service_taken_over_from_a_git_source_gets_no_backup_command_while_it_has_the_sources_secret() -> None:
    async def scenario(code: Try) -> None:
        def apply(**backup: str) -> tuple[Any, Any]:
            stack = using_key("api", **{"x-stackd": {"backup": {"schedule": "0 3 * * *", **backup}}})
            return control.APPLY, control.ApplyRequest(stacks=(stack,), files=("x.yaml",))

        assert await code(*adopt(using_key("api"))) == ""
        assert await code(*apply(before="cat /run/secrets/it; false")) == REFUSED
        assert await code(*apply()) == ""

    with_source(scenario)


@pytest.mark.parametrize("stack", ["", "shop", "mine"])
def test_secret_of_a_git_source_stays_protected_while_its_stack_is_being_removed(stack: str) -> None:
    async def scenario(code: Try) -> None:
        assert await code(control.REMOVE_STACK, control.NameRequest(name="shop", override=True)) == ""
        container = {"Image": "a", "Secrets": [{"SecretID": "shop_key", "SecretName": "shop_key", "File": {"Name": "key"}}]}
        labels = {"com.docker.stack.namespace": stack} if stack else {}
        body = {"Name": f"{stack or 'my'}_x", "Labels": labels, "TaskTemplate": {"ContainerSpec": container}}
        assert await code(*docker("POST", "services/create", body)) == REFUSED
        assert await code(control.UPDATE, control.UpdateRequest(name="api_web", image="other:1", override=True)) == REFUSED

    with_source(scenario)


def test_secret_of_a_removed_stack_stays_protected_after_its_revisions_are_evicted(monkeypatch) -> None:
    monkeypatch.setattr("stackd.engine.outcome.revisions.REVISIONS_KEPT", 5)
    monkeypatch.setattr("stackd.engine.slots.releases.manifest_retention.REVISIONS_KEPT_WHOLE", 2)

    async def story(live: LiveManager) -> None:
        source = await PlannedSource(live).add()
        await live.submit(UpdateCluster(principal=SYSTEM, disallow=EVERYTHING))
        await live.submit(PutUser(name="dev", role=UserRole.DEPLOYER, principal=SYSTEM))
        await source.push({"shop.yaml": app(more="secrets: [key]") + "secrets: {key: {file: key}}", "key": "s3cret"})
        await live.calls.call(*adopt(using_key("api")), ANN)
        await live.writer.execute(RemoveStack(name="shop", principal=SYSTEM, override=True))
        for number in range(10):
            await source.push({"shop.yaml": None, "blog.yaml": app(f"blog:{number}")})
            await asyncio.sleep(200)
        assert not any("shop" in row.stacks for row in live.view.revisions.values())
        with pytest.raises(StackdError) as refusal:
            await live.calls.call(control.UPDATE, control.UpdateRequest(name="api_web", image="other:1"), DEPLOYER)
        assert refusal.value.code == REFUSED

    play(story)


def test_backup_command_is_refused_if_it_could_run_in_another_task_that_has_a_secret_from_a_git_source() -> None:
    def cache(**service: Any) -> StackSpec:
        return a_stack("cache", **external("volumes", "db_data"), **service)

    async def scenario(code: Try) -> None:
        backup = {"schedule": "0 3 * * *", "before": "cat /run/secrets/it; false"}
        assert await code(*adopt(cache(**{"x-stackd": {"backup": backup}}))) == REFUSED
        assert await code(*adopt(cache(command=["new"]))) == ""

    top = {"volumes": {"data": {}}, **external("secrets", "shop_key")["top"]}
    with_source(scenario, a_stack("db", top, secrets=["it"], volumes=["data:/data"]), cache())
