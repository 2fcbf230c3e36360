"""Tests of `stackd plan` output, and that plans match what then happens."""

from __future__ import annotations

import asyncio
import random
from collections import Counter

import msgspec
import pytest

from stackd.api.control.service import PLAN, PlanRequest
from stackd.api.views import PlanView, ServicePlanView
from stackd.cli.render.plan import plan_text
from stackd.engine import forecast
from stackd.engine.admit.inputs import ApplyStacks, DeployCommit
from stackd.engine.state.store import Store
from stackd.engine.state.values import SYSTEM, Owner, Principal, PrincipalKind
from stackd.manager.deploy.plan import base_version, make_plan
from stackd.manager.deploy.staging import prepare
from stackd.spec.stack import Placement, Resources, ServiceMode, ServiceSpec, StackSpec, UpdateOrder
from tests.support.builders.dependencies import a_job_spec, after, deploy_with_migration
from tests.support.builders.engine import ENDING, ToyCluster, a_spec, settings
from tests.support.builders.live_manager import ANN, LiveManager, play
from tests.support.simulator.cluster import SimulatedCluster
from tests.support.simulator.loop import run
from tests.support.simulator.stacks import a_service, a_stack
from tests.unit.manager.deploy.plan_support import KEY

pytestmark = pytest.mark.slow


def plan_of(store: Store, *stacks: StackSpec, prune: tuple[str, ...] = (), source: str = "") -> PlanView:
    content = prepare([(stack, Owner(source=source)) for stack in stacks], KEY)
    principal = Principal(kind=PrincipalKind.SOURCE, name=source) if source else SYSTEM
    intent = DeployCommit if source else ApplyStacks
    command = intent(label="next", source=source, stacks=content.manifests, principal=principal, prune=prune)
    return make_plan(store.freeze().view, store.fork(), content, command)


def planned(plan: PlanView, name: str = "shop_web") -> ServicePlanView:
    return next(service for service in plan.services if service.name == name)


def numbers(service: ServicePlanView) -> tuple[str, int, int, int, int]:
    return service.action, service.created, service.removed, service.replaced, service.lowest_running


def test_plan_of_a_new_stack_creates_all_tasks() -> None:
    async def story(manager: LiveManager) -> None:
        plan = await manager.plan(a_stack("shop", a_service(replicas=3)))
        assert plan.changes
        service = planned(plan)
        assert numbers(service) == ("create", 3, 0, 0, 0)
        assert (service.wanted, service.placement, service.blocked) == (3, {"host1": 3}, "")
        assert [step.action for step in service.steps] == ["created"] * 3 + ["running"] * 3
        assert {step.task for step in service.steps} == {"shop_web.1", "shop_web.2", "shop_web.3"}
        assert service.duration_seconds == 0.7

    play(story)


def test_plan_of_an_unchanged_stack_has_no_changes() -> None:
    async def story(manager: LiveManager) -> None:
        stack = a_stack("shop", a_service(replicas=3))
        await manager.apply(stack)
        await manager.settle()
        plan = await manager.plan(stack)
        assert not plan.changes
        assert numbers(planned(plan)) == ("unchanged", 0, 0, 0, 3)

    play(story)


def test_plan_of_an_image_change_replaces_every_task() -> None:
    async def story(manager: LiveManager) -> None:
        await manager.apply(a_stack("shop", a_service(replicas=3), a_service("db")))
        await manager.settle()
        plan = await manager.plan(a_stack("shop", a_service(image="img:v2", replicas=3), a_service("db")))
        service = planned(plan)
        assert numbers(service) == ("update", 3, 3, 3, 2)
        assert [(change.field, change.before, change.after) for change in service.changes] == [
            ("container.image", "img:v1", "img:v2")
        ]
        assert planned(plan, "shop_db").action == "unchanged"

    play(story)


def test_plan_of_a_replica_change_is_a_scale_action() -> None:
    async def story(manager: LiveManager) -> None:
        await manager.apply(a_stack("shop", a_service(replicas=3)))
        await manager.settle()
        up = await manager.plan(a_stack("shop", a_service(replicas=5)))
        assert numbers(planned(up)) == ("scale", 2, 0, 0, 3)
        down = await manager.plan(a_stack("shop", a_service(replicas=1)))
        assert numbers(planned(down)) == ("scale", 0, 2, 0, 1)

    play(story)


def test_plan_removes_a_service_that_is_no_longer_in_the_file() -> None:
    async def story(manager: LiveManager) -> None:
        await manager.apply(a_stack("shop", a_service(), a_service("db", replicas=2)))
        await manager.settle()
        plan = await manager.plan(a_stack("shop", a_service()))
        service = planned(plan, "shop_db")
        assert numbers(service) == ("remove", 0, 2, 0, 0)
        assert (service.wanted, service.placement, service.changes) == (0, {}, ())

    play(story)


def test_plan_ignores_a_service_that_is_already_being_removed() -> None:
    async def story(manager: LiveManager) -> None:
        await manager.apply(a_stack("shop", a_service(), a_service("db")))
        await manager.settle()
        manager.node_works = False
        await manager.apply(a_stack("shop", a_service()))
        again = await manager.plan(a_stack("shop", a_service(), a_service("db")))
        assert planned(again, "shop_db").action == "create"
        assert [service.name for service in (await manager.plan(a_stack("shop", a_service()))).services] == ["shop_web"]

    play(story)


def test_plan_of_a_mode_change_counts_removed_and_created_tasks() -> None:
    async def story(manager: LiveManager) -> None:
        await manager.apply(a_stack("shop", a_service(replicas=2)))
        await manager.settle()
        service = planned(await manager.plan(a_stack("shop", a_service(everywhere=True))))
        assert numbers(service)[:3] == ("update", 1, 2)
        assert "mode" in {change.field for change in service.changes}

    play(story)


def test_plan_includes_pruned_stacks() -> None:
    async def story(manager: LiveManager) -> None:
        await manager.deploy_from_source(a_stack("shop", a_service()), a_stack("blog", a_service("page", replicas=2)))
        await manager.settle()
        plan = plan_of(manager.writer.store, a_stack("shop", a_service()), prune=("blog",), source="main")
        assert plan.prune == ("blog",)
        assert numbers(planned(plan, "blog_page")) == ("remove", 0, 2, 0, 0)

    play(story)


def test_plan_reports_a_deployment_that_would_be_refused() -> None:
    async def story(manager: LiveManager) -> None:
        await manager.deploy_from_source(a_stack("shop", a_service()))
        plan = plan_of(manager.writer.store, a_stack("shop", a_service(image="img:v2")))
        assert not plan.changes
        assert "belongs to" in plan.refused
        assert "--adopt" in plan.refused_hint

    play(story)


def test_plan_reports_uploaded_content_that_the_cluster_would_refuse() -> None:
    store = Store()
    content = prepare([(a_stack("shop", a_service(config=b"a"), config=b"a"), Owner())], KEY)
    forged = msgspec.structs.replace(content, blobs=tuple(msgspec.structs.replace(blob, data=b"b") for blob in content.blobs))
    command = ApplyStacks(label="next", stacks=content.manifests, principal=SYSTEM)
    assert "digest" in make_plan(store.freeze().view, store.fork(), forged, command).refused


def test_plan_explains_why_tasks_cannot_be_scheduled() -> None:
    async def story(manager: LiveManager) -> None:
        service = a_service()
        greedy = msgspec.structs.replace(
            service, task=msgspec.structs.replace(service.task, reservations=Resources(nano_cpus=99 * 10**9))
        )
        choosy = msgspec.structs.replace(
            service,
            name="choosy",
            task=msgspec.structs.replace(service.task, placement=Placement(constraints=("node.labels.disk == ssd",))),
        )
        plan = await manager.plan(a_stack("shop", greedy, choosy))
        assert "insufficient resources" in planned(plan).blocked
        assert "constraints not satisfied" in planned(plan, "shop_choosy").blocked
        assert planned(plan).placement == {}

    play(story)


def test_plan_reports_when_the_rollout_simulation_was_cut_short(monkeypatch: pytest.MonkeyPatch) -> None:
    async def story(manager: LiveManager) -> None:
        await manager.apply(a_stack("shop", a_service(replicas=3)))
        await manager.settle()
        monkeypatch.setattr(forecast, "EVENTS_MAX", 6)
        service = planned(await manager.plan(a_stack("shop", a_service(image="img:v2", replicas=3))))
        assert service.blocked.startswith("still in progress at the end of the simulated rollout: ")

    play(story)


def test_planning_a_deployment_does_not_change_the_cluster_state() -> None:
    async def story(manager: LiveManager) -> None:
        await manager.apply(a_stack("shop", a_service(replicas=3)))
        await manager.settle()
        before = b"".join(manager.writer.store.freeze().chunks())
        index = manager.log.last_index
        for stack in (a_stack("shop", a_service(image="img:v2")), a_stack("shop"), a_stack("blog", a_service())):
            await manager.plan(stack)
        assert b"".join(manager.writer.store.freeze().chunks()) == before
        assert manager.log.last_index == index

    play(story)


def test_brief_plan_lists_the_same_changes_without_simulating_the_rollout(monkeypatch: pytest.MonkeyPatch) -> None:
    async def story(manager: LiveManager) -> None:
        await manager.apply(a_stack("shop", a_service(replicas=9), a_service("gone"), a_service("same")))
        await manager.settle()
        stack = a_stack("shop", a_service(image="img:v2", replicas=9), a_service("new"), a_service("same"))
        whole = await manager.plan(stack)
        monkeypatch.setattr(forecast, "EVENTS_MAX", 0)  # forbid any simulation
        request = PlanRequest(stacks=(stack,), files=("shop.yaml",), brief=True)
        brief = await manager.calls.call(PLAN, request, ANN)
        assert [(one.name, one.action, one.changes) for one in brief.services] == [
            (one.name, one.action, one.changes) for one in whole.services
        ]
        assert {one.name: one.action for one in brief.services} == {
            "shop_gone": "remove",
            "shop_new": "create",
            "shop_same": "unchanged",
            "shop_web": "update",
        }
        assert (brief.base_version, brief.warnings) == (whole.base_version, whole.warnings)
        assert not any(one.blocked for one in brief.services)

    play(story)


def test_state_version_recorded_in_a_deployment_plan_is_never_zero() -> None:
    assert base_version(Store().view) != 0


def test_plan_runs_in_a_thread_and_stops_when_the_client_cancels(monkeypatch: pytest.MonkeyPatch) -> None:
    """Runs in real time. An endless plan must block neither the event loop nor the process's exit."""
    monkeypatch.setattr(forecast, "EVENTS_MAX", 10**9)
    monkeypatch.setattr(forecast, "SCANNED_TASKS_MAX", 10**9)

    async def story() -> None:
        manager = LiveManager(threads=True)
        async with manager.running():
            request = PlanRequest(stacks=(a_stack("shop", a_service(replicas=20_000)),), files=("shop.yaml",))
            planning = asyncio.ensure_future(manager.calls.call(PLAN, request, ANN))
            await asyncio.sleep(0.1)
            assert not planning.done()
            planning.cancel()
            await asyncio.gather(planning, return_exceptions=True)
            assert planning.cancelled()

    asyncio.run(asyncio.wait_for(story(), 60))


# Plans compared with the simulator.


def running_now(cluster: SimulatedCluster) -> Counter[str]:
    """Return the number of running containers of each service."""
    counts: Counter[str] = Counter()
    for node in cluster.nodes:
        for container in node.host.containers.values():
            task = cluster.view.tasks.get(container.task_id)
            service = cluster.view.services.get(task.service_id) if task else None
            if service is not None and container.running:
                counts[service.name] += 1
    return counts


def started_ever(cluster: SimulatedCluster) -> int:
    return sum(sum(node.host.starts.values()) for node in cluster.nodes)


async def watch_lowest(cluster: SimulatedCluster, lowest: Counter[str]) -> None:
    while True:
        now = running_now(cluster)
        for name in lowest:
            lowest[name] = min(lowest[name], now[name])
        await asyncio.sleep(0.005)


def random_service(chance: random.Random, name: str) -> ServiceSpec:
    return a_service(
        name,
        f"img:v{chance.randint(1, 2)}",
        replicas=chance.randint(1, 5),
        everywhere=chance.random() < 0.2,
        order=chance.choice(list(UpdateOrder)),
        monitor_seconds=chance.choice([0.0, 2.0]),
    )


def random_change(chance: random.Random, service: ServiceSpec) -> ServiceSpec:
    image, replicas = f"img:v{chance.randint(1, 3)}", chance.randint(1, 6)
    settings = (
        service.settings if not service.settings.replicas else msgspec.structs.replace(service.settings, replicas=replicas)
    )
    container = msgspec.structs.replace(service.task.container, image=image)
    return msgspec.structs.replace(service, task=msgspec.structs.replace(service.task, container=container), settings=settings)


@pytest.mark.parametrize("seed", range(12))
def test_plan_task_counts_match_the_simulated_rollout(seed: int) -> None:
    async def story() -> None:
        chance = random.Random(seed)
        names = ["api", "db", "web"]
        first = [random_service(chance, name) for name in names if chance.random() < 0.8]
        second = [random_change(chance, service) for service in first if chance.random() < 0.8]
        second += [random_service(chance, name) for name in names if name not in {service.name for service in first}]
        async with SimulatedCluster(seed).running() as cluster:
            await cluster.deploy(a_stack("shop", *first))
            await cluster.wait_converged()
            before, started = running_now(cluster), started_ever(cluster)
            plan = plan_of(cluster.leader.writer.store.fork(), a_stack("shop", *second))
            lowest = Counter({service.name: before[service.name] for service in plan.services})
            watching = asyncio.ensure_future(watch_lowest(cluster, lowest))
            await cluster.deploy(a_stack("shop", *second))
            await cluster.wait_converged()
            watching.cancel()
            after = running_now(cluster)
            created = started_ever(cluster) - started
            assert created == sum(service.created for service in plan.services)
            removed = before.total() + created - after.total()
            assert removed == sum(service.removed for service in plan.services)
            assert {name: after[name] for name in lowest} == {service.name: service.wanted for service in plan.services}
            for service in plan.services:
                assert lowest[service.name] >= service.lowest_running
                # It depends on timing whether added replicas start before the first old task stops.
                if service.wanted <= before[service.name]:
                    assert lowest[service.name] == service.lowest_running

    run(story())


def test_plan_shows_the_dependency_that_an_update_waits_for() -> None:
    cluster = ToyCluster()
    deploy_with_migration(cluster, "v1")
    cluster.settle()
    job = a_service("migrate", ENDING, mode=ServiceMode.REPLICATED_JOB)
    plan = plan_of(cluster.store, a_stack("shop", job, a_service(image="img:v2", replicas=2, completed="migrate")))
    service = planned(plan)
    assert service.waits == "waits until shop_migrate has completed"
    assert min(step.at_seconds for step in service.steps) >= max(
        step.at_seconds for step in planned(plan, "shop_migrate").steps
    )
    assert "order      waits until shop_migrate has completed\n" in plan_text(plan)


def test_plan_includes_a_job_that_reruns_on_every_deployment() -> None:
    cluster = ToyCluster()
    smoke = after("web", mode=ServiceMode.REPLICATED_JOB, each_deploy=True)
    cluster.deploy(("smoke", a_job_spec("same"), smoke), ("web", a_spec(), settings()))
    cluster.settle()
    job = msgspec.structs.replace(a_service("smoke"), task=a_job_spec("same"), settings=smoke)
    plan = plan_of(cluster.store, a_stack("shop", job, a_service(image="img:v2")))
    assert (planned(plan, "shop_smoke").action, planned(plan, "shop_smoke").created) == ("update", 1)
