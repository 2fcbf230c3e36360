"""Tests that an image tag is pinned to a digest when a service is defined, and stays pinned until it changes."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from stackd.api.control.docker_api import READ_DOCKER, WRITE_DOCKER, DockerRequest
from stackd.api.control.service import APPLY, STATUS, UPDATE, ApplyRequest, UpdateRequest
from stackd.api.rpc.method import Empty
from stackd.base.levels import FEATURE_LEVEL
from stackd.cli.render.plan import plan_text
from stackd.engine.admit.inputs import RaiseLevel, SetImages, SetLogin
from stackd.engine.state.values import PushedImage, SealedLogin
from stackd.images.reference import normalize_image_name
from stackd.manager.deploy.image_tags import TagResolver
from stackd.spec.stack import Mount, MountType, ServiceSettings, ServiceSpec, StackSpec
from stackd.spec.stack.image_pin import NO_PIN, ImagePin, with_pin
from tests.support.builders.live_manager import ANN, LiveManager, play
from tests.unit.manager.deploy.image_tags_support import a_service, shop

OLD, NEW = ("sha256:" + letter * 64 for letter in "ab")


def digest(manager: LiveManager, name: str = "shop_web") -> str:
    return manager.view.specs[manager.service(name).spec].spec.container.digest


async def ready(manager: LiveManager) -> None:
    await manager.submit(RaiseLevel(level=FEATURE_LEVEL))
    manager.registry = {"nginx:1": OLD, "redis:7": OLD}


def test_service_keeps_its_image_digest_until_its_definition_changes() -> None:
    async def story(manager: LiveManager) -> None:
        await ready(manager)
        await manager.apply(shop())
        before = manager.service()
        manager.registry["nginx:1"] = NEW
        again = await manager.apply(shop(a_service(), a_service("db", "redis:7")))  # changes only another service
        assert (again.changed, manager.service().spec, digest(manager)) == (True, before.spec, OLD)
        assert not any(one.action != "unchanged" and one.name == "shop_web" for one in (await manager.plan(shop())).services)
        await manager.apply(shop(a_service(env=("A=1",))))
        assert digest(manager) == NEW

    play(story)


def test_unresolvable_image_runs_by_its_tag() -> None:
    async def story(manager: LiveManager) -> None:
        await ready(manager)
        services = (a_service("here", "local:1"), a_service("own", pull_policy="always"), a_service("fixed", f"nginx@{NEW}"))
        await manager.apply(shop(*services))
        assert {digest(manager, f"shop_{one.name}") for one in services} == {""}

    play(story)


def test_image_that_was_built_locally_replaces_the_pinned_one_but_a_failed_lookup_does_not() -> None:
    async def story(manager: LiveManager) -> None:
        await ready(manager)
        await manager.apply(shop(a_service(), a_service("other")))
        update = UpdateRequest(name="shop_other", image="nginx:1")
        manager.registry.clear()
        await manager.calls.call(UPDATE, update, ANN)
        await manager.apply(shop(a_service(env=("A=1",)), a_service("other")))
        assert (digest(manager), digest(manager, "shop_other")) == (OLD, OLD)
        manager.local_images.add("nginx:1")
        await manager.apply(shop(a_service(env=("A=2",)), a_service("other")))
        assert (digest(manager), digest(manager, "shop_other")) == ("", OLD)
        await manager.calls.call(UPDATE, update, ANN)
        assert digest(manager, "shop_other") == ""

    play(story)


def test_newer_image_is_reported_and_pinned_by_an_update() -> None:
    async def story(manager: LiveManager) -> None:
        await ready(manager)
        await manager.apply(shop())
        manager.registry["nginx:1"] = NEW
        tags = TagResolver(lambda: manager.view, manager._ask)
        assert tags.newer() == {}
        await tags.check_for_updates()
        assert tags.newer() == {"nginx:1": ("shop_web",)}
        await manager.calls.call(UPDATE, UpdateRequest(name="shop_web", image="nginx:1"), ANN)
        assert (digest(manager), tags.newer()) == (NEW, {})
        assert (await manager.calls.call(STATUS, Empty(), ANN)).newer_images == ()

    play(story)


def test_docker_api_resolves_digests_and_accepts_tag_at_digest_images() -> None:
    async def asked(manager: LiveManager, method: str, *path: str, body: object = None, **query: str) -> tuple[int, Any]:
        request = DockerRequest(method=method, path=path, query=query, body=msgspec.json.encode(body))
        answer = await manager.calls.call(READ_DOCKER if method == "GET" else WRITE_DOCKER, request, ANN)
        return answer.status, msgspec.json.decode(answer.body)

    async def story(manager: LiveManager) -> None:
        await ready(manager)
        assert (await asked(manager, "GET", "distribution", "redis:7", "json"))[1]["Descriptor"]["digest"] == OLD
        assert (await asked(manager, "GET", "distribution", "own", "web:1", "json"))[0] == 404
        spec = {"Name": "web", "TaskTemplate": {"ContainerSpec": {"Image": f"nginx:1@{OLD}"}}}
        assert (await asked(manager, "POST", "services", "create", body=spec))[0] == 201
        assert digest(manager, "web") == OLD
        _, shown = await asked(manager, "GET", "services", "web")
        assert shown["Spec"]["TaskTemplate"]["ContainerSpec"]["Image"] == "nginx:1"
        manager.registry["nginx:1"] = NEW
        for image, now in (("nginx:1", OLD), (f"nginx:1@{NEW}", NEW)):
            shown["Spec"]["TaskTemplate"]["ContainerSpec"]["Image"] = image
            version = str(manager.service("web").version)
            assert (await asked(manager, "POST", "services", "web", "update", body=shown["Spec"], version=version))[0] == 200
            assert digest(manager, "web") == now
        manager.registry["nginx:1"] = OLD
        body, query = (
            msgspec.json.encode(shown["Spec"]).replace(f"@{NEW}".encode(), b""),
            {"version": str(manager.service("web").version)},
        )
        again = DockerRequest(method="POST", path=("services", "web", "update"), query=query, body=body, resolves_again=True)
        await manager.calls.call(WRITE_DOCKER, again, ANN)
        assert digest(manager, "web") == OLD

    play(story)


def test_with_pin_returns_a_new_spec_only_if_the_digest_differs() -> None:
    spec = a_service().task
    assert with_pin(spec, NO_PIN) is spec
    assert with_pin(spec, ImagePin(OLD)).container == msgspec.structs.replace(spec.container, digest=OLD)


def a_database(name: str = "web", image: str = "nginx:1", *, pin: bool = False, env: str = "A=1") -> ServiceSpec:
    service = a_service(name, image, env=(env,), mounts=(Mount(type=MountType.VOLUME, source="data", target="/data"),))
    return msgspec.structs.replace(service, settings=ServiceSettings(pin_image=pin))


def test_plan_says_when_a_change_also_updates_the_image_and_warns_for_a_volume() -> None:
    async def story(manager: LiveManager) -> None:
        await ready(manager)
        await manager.apply(shop(a_database(), a_service("proxy")))
        changed = shop(a_database(env="A=2"), a_service("proxy", env=("A=2",)))
        plan = await manager.plan(changed)
        assert [([one.field for one in service.changes], service.moved_tag) for service in plan.services] == [
            (["container.env"], "")
        ] * 2
        manager.registry["nginx:1"] = NEW
        plan = await manager.plan(changed)
        assert plan_text(plan).count("note       the tag nginx:1 has moved to a newer image") == 2
        assert [one.message.split()[0] for one in plan.warnings if "pin_image" in one.hint] == ["shop_web"]

    play(story)


def test_pinned_service_keeps_its_digest_until_the_image_changes_or_the_user_asks() -> None:
    async def story(manager: LiveManager) -> None:
        await ready(manager)
        await manager.apply(shop(a_database()))
        manager.registry = {"nginx:1": NEW, "nginx:2": OLD}
        await manager.apply(shop(a_database(pin=True, env="A=2")))
        assert digest(manager) == OLD
        await manager.apply(shop(a_database("renamed", pin=True)))
        assert digest(manager, "shop_renamed") == OLD
        await manager.calls.call(UPDATE, UpdateRequest(name="shop_renamed", image="nginx:1"), ANN)
        await manager.apply(shop(a_database("renamed", pin=True, env="A=3")))
        assert digest(manager, "shop_renamed") == NEW
        await manager.apply(shop(a_database("renamed", "nginx:2", pin=True)))
        assert digest(manager, "shop_renamed") == OLD

    play(story)


def test_changed_service_keeps_its_digest_while_the_registry_is_unreachable() -> None:
    async def story(manager: LiveManager) -> None:
        await ready(manager)
        await manager.apply(shop())
        manager.registry = {}
        await manager.apply(shop(a_service(env=("A=1",))))
        assert digest(manager) == OLD

    play(story)


def test_plan_warns_when_a_change_picks_up_an_image_that_was_pushed_again() -> None:
    async def story(manager: LiveManager) -> None:
        async def push() -> None:
            image = PushedImage(name=normalize_image_name("db:1"), content="c", size_bytes=1, pushed_at=manager.writer.now)
            await manager.submit(SetImages(images=(image,), principal=ANN.principal))

        await ready(manager)
        await push()
        await manager.apply(shop(a_database(image="db:1")))
        await manager.settle()
        changed = shop(a_database(image="db:1", env="A=2"))
        assert (await manager.plan(changed)).services[0].moved_tag == ""
        await push()
        assert (await manager.plan(shop(a_database(image="db:1")))).services[0].moved_tag == ""
        assert any("db:1 was pushed again" in one.message for one in (await manager.plan(changed)).warnings)

    play(story)


@pytest.mark.parametrize("change", [a_service(env=("A=1",)), a_service("added")])
def test_moved_tag_moves_the_unchanged_services_of_its_stack_unless_they_have_data_or_a_pin(change) -> None:
    async def story(manager: LiveManager) -> None:
        await ready(manager)
        pinned = msgspec.structs.replace(a_service("pinned"), settings=ServiceSettings(pin_image=True))
        others = (a_service("worker"), a_database("db"), pinned)
        blog = StackSpec(name="blog", services=(a_service(),))
        await manager.apply(shop(a_service(), *others), blog)
        manager.registry["nginx:1"] = NEW
        plan = await manager.plan(shop(change, *others))
        assert [one.name for one in plan.services if "moves with it" in one.moved_tag] == ["shop_worker"]
        assert [one.message.split()[0] for one in plan.warnings if "keeps its build" in one.message] == [
            "shop_db",
            "shop_pinned",
        ]
        await manager.apply(shop(change, *others), blog)
        names = (f"shop_{change.name}", "shop_worker", "shop_db", "shop_pinned", "blog_web")
        assert [digest(manager, name) for name in names] == [NEW, NEW, OLD, OLD, OLD]

    play(story)


@pytest.mark.parametrize(("error", "level"), [("denied", "act"), ("unreachable", "know")])
def test_failed_lookup_is_shown_by_plan_apply_and_status_until_any_leader_resolves_the_tag(error, level) -> None:
    async def story(manager: LiveManager) -> None:
        async def problems():
            return [one.level for one in (await manager.calls.call(STATUS, Empty(), ANN)).problems if one.kind == "image"]

        await ready(manager)
        await manager.submit(
            SetLogin(
                registry="docker.io",
                login=SealedLogin(registry="docker.io", sealed=b"x", created_at=0),
                principal=ANN.principal,
            )
        )
        await manager.apply(shop())
        manager.registry["nginx:1"], manager.registry_errors["nginx:1"] = NEW, error
        changed = shop(a_service(env=("A=1",)))
        planned = (await manager.plan(changed)).warnings
        assert await problems() == []
        (warning,) = (await manager.apply(changed)).warnings
        assert warning in planned
        assert "deployed before stays in use" in warning.message
        assert await problems() == [level]
        manager.registry_errors.clear()
        tags = TagResolver(lambda: manager.view, manager._ask, manager.writer.submit)
        await tags.check_for_updates()
        assert (await problems(), tags.newer()) == ([], {"nginx:1": ("shop_web",)})

    play(story)


async def apply_always(manager: LiveManager, stack: StackSpec) -> Any:
    return await manager.calls.call(APPLY, ApplyRequest(stacks=(stack,), files=("shop.yaml",), refreshes_images=True), ANN)


async def outdated(manager: LiveManager, stack: StackSpec) -> list[str]:
    return [one.message for one in (await manager.plan(stack)).warnings if "--resolve-image always" in one.hint]


@pytest.mark.parametrize("pin_image", [False, True])
def test_plan_says_that_a_tag_has_moved_and_resolve_always_deploys_it(pin_image: bool) -> None:
    async def story(manager: LiveManager) -> None:
        await ready(manager)
        web = msgspec.structs.replace(a_service(), settings=ServiceSettings(pin_image=pin_image))
        await manager.apply(stack := shop(web, a_service("db", "redis:7")))
        assert (await outdated(manager, stack), (await apply_always(manager, stack)).changed) == ([], False)
        manager.registry = {"nginx:1": NEW}
        reason = ": shop_web has `pin_image: true`" if pin_image else ""
        assert await outdated(manager, stack) == [
            f"the tag nginx:1 has moved to a newer image, which is not deployed to shop_web{reason}"
        ]
        assert not (await manager.apply(stack)).changed
        await apply_always(manager, stack)
        assert (digest(manager), digest(manager, "shop_db"), await outdated(manager, stack)) == (NEW, OLD, [])
        assert not (await manager.apply(stack)).changed

    play(story)


def test_resolve_always_restarts_a_service_whose_image_was_pushed_again() -> None:
    async def story(manager: LiveManager) -> None:
        await ready(manager)
        await manager.apply(stack := shop(a_service(image="own:1")))
        await manager.settle()
        image = PushedImage(name=normalize_image_name("own:1"), content="c", size_bytes=1, pushed_at=manager.writer.now)
        await manager.submit(SetImages(images=(image,), principal=ANN.principal))
        assert len(await outdated(manager, stack)) == 1
        assert (await apply_always(manager, stack)).restarted == ("shop_web",)
        await manager.settle()
        assert (await outdated(manager, stack), (await apply_always(manager, stack)).restarted) == ([], ())

    play(story)
