"""What users and clients see of the releases of a service without a route or published port."""

import asyncio

import pytest

from stackd.engine.slots.routes.request_waits import connections_wait
from stackd.engine.state.routes.traffic import takes_traffic
from tests.explore.inner_tiers_support import LOAD_SECONDS, play, stack

SWITCH = "`x-stackd: {update: {wait_for_ports: false}}`"
EXPOSED = {"expose": [8000]}
STOPS_FIRST = {"deploy": {"update_config": {"order": "stop-first"}}}
PAUSES = {"deploy": {"update_config": {"failure_action": "pause"}}}


def programs(cluster):
    return [process for process in cluster.processes() if process.service == "shop_app"]


def images(cluster):
    return [process.container.image for process in programs(cluster)]


async def timed(cluster, command):
    started_at = cluster.now()
    result = await command
    return result, cluster.now() - started_at


@pytest.mark.parametrize(("keys", "code"), [({}, 6), (STOPS_FIRST, 6), (PAUSES, 5)])
def test_a_release_that_crashes_while_it_loads_fails_after_the_monitor_period_too(keys, code):
    async def story(cluster):
        applying = asyncio.create_task(cluster.run_on_file("apply", stack("app:2", keys)))
        await asyncio.sleep(LOAD_SECONDS - 2)
        new = programs(cluster)[-1]
        new.host.end(new.container, 1)
        assert (await applying).exit_code == code

    play(stack("app:1", keys), story)


@pytest.mark.parametrize(("extension", "waits"), [({}, True), ({"hold_connections": False}, False)])
def test_connections_wait_for_a_loading_tier_unless_told_not_to_and_its_peers_find_it_at_once(extension, waits):
    async def story(cluster):
        await cluster.run_on_file("apply", stack("app:2", STOPS_FIRST, **extension), "--detach")
        for seconds, is_expected_to_wait in ((2, waits), (8, waits), (LOAD_SECONDS - 8, False)):
            await asyncio.sleep(seconds)
            view = cluster.simulated.view
            assert connections_wait(view, view.service_named("shop_app")) is is_expected_to_wait
            assert takes_traffic(view, view.tasks.get(programs(cluster)[0].container.task_id))

    play(stack("app:1", STOPS_FIRST, **extension), story)


@pytest.mark.parametrize("keys", [{}, STOPS_FIRST, {"expose": [9000]}])
@pytest.mark.parametrize("image", ["silent:2", "local:2"])
def test_a_silent_release_is_only_delayed_and_the_next_is_not(keys, image):
    async def story(cluster):
        released, seconds = await timed(cluster, cluster.run_on_file("apply", stack(image, keys)))
        assert (released.exit_code, images(cluster)) == (0, [image])
        assert 60 < seconds < 80
        assert "shop_app no longer listens on 0.0.0.0:8000" in released.output
        await asyncio.sleep(60)
        assert not await cluster.problems()
        released, seconds = await timed(cluster, cluster.run_on_file("apply", stack("silent:3", keys)))
        assert released.exit_code == 0
        assert seconds < 10

    play(stack("app:1", keys), story)


@pytest.mark.parametrize("image", ["silent:2", "local:2", "metrics-only:2"])
def test_a_release_without_its_exposed_port_fails_while_the_old_task_serves(image):
    async def story(cluster):
        (old,) = programs(cluster)
        released = await cluster.run_on_file("apply", stack(image, EXPOSED))
        assert (released.exit_code, programs(cluster)) == (6, [old])
        assert SWITCH in released.output.rpartition("error[")[2]
        switched_off = stack(image, EXPOSED, update={"wait_for_ports": False})
        assert (await cluster.run_on_file("apply", switched_off)).exit_code == 0

    play(stack("both:1", EXPOSED), story)


@pytest.mark.parametrize("order", [{}, STOPS_FIRST["deploy"]], ids=["default", "stop-first"])
@pytest.mark.parametrize(("image", "least"), [("silent:2", 60), ("app:2", 3 * LOAD_SECONDS)])
def test_a_release_waits_once_for_silent_replicas_and_for_each_that_listens(order, image, least):
    keys = {"deploy": {"replicas": 3, **order}}

    async def story(cluster):
        released, seconds = await timed(cluster, cluster.run_on_file("apply", stack(image, keys)))
        assert (released.exit_code, images(cluster)) == (0, [image] * 3)
        assert least < seconds < least + 35
        assert ("no longer listens" in released.output) is (image == "silent:2")

    play(stack("app:1", keys), story)


def test_one_of_two_exposed_ports_is_enough():
    keys = {"expose": [8000, 9090]}

    async def story(cluster):
        assert (await cluster.run_on_file("apply", stack("metrics-only:2", keys))).exit_code == 0

    play(stack("both:1", keys), story)


@pytest.mark.parametrize(("keys", "is_awaited"), [({}, False), ({"expose": [50051]}, True)])
def test_a_port_in_the_ephemeral_range_counts_only_if_it_is_exposed(keys, is_awaited):
    async def story(cluster):
        _, seconds = await timed(cluster, cluster.run_on_file("apply", stack("grpc:2", keys=keys)))
        assert (seconds > LOAD_SECONDS) is is_awaited

    play(stack("grpc:1", keys=keys), story)


@pytest.mark.parametrize(("program", "most"), [("app", 2), ("silent", 1)])
def test_only_a_tier_that_listens_runs_twice(program, most):
    async def story(cluster):
        counts = []
        cluster.simulated.nodes[0].host.watchers.append(lambda *_: counts.append(len(programs(cluster))))
        assert (await cluster.run_on_file("apply", stack(f"{program}:2"))).exit_code == 0
        assert (await cluster.run("service", "rollback", "shop_app")).exit_code == 0
        assert counts == [most, most]

    play(stack(f"{program}:1"), story)


def test_after_a_stop_a_dependent_starts_while_its_dependency_loads():
    async def story(cluster):
        await cluster.run("stop", "shop")
        starting = asyncio.create_task(timed(cluster, cluster.run("start", "shop")))
        await asyncio.sleep(3)
        assert [process.service for process in cluster.processes()] == ["shop_app", "shop_proxy"]
        started, seconds = await starting
        assert started.exit_code == 0
        assert seconds > LOAD_SECONDS

    play(stack("app:1"), story)


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({}, "ready once it listens on 0.0.0.0:8000, or else after 60 s"),
        ({"keys": STOPS_FIRST}, "requests from other services wait up to 30 s"),
        ({"keys": STOPS_FIRST | {"healthcheck": {"test": "true"}}}, "requests from other services wait up to 30 s"),
        ({"keys": STOPS_FIRST, "hold_connections": False}, "fail while no task listens; remove `hold_connections: false`"),
        ({}, "requests from other services go to ready tasks throughout"),
        ({"keys": EXPOSED}, "without any of its exposed ports, the release fails after 30 s"),
        ({"update": {"wait_for_ports": False}}, "remove `wait_for_ports: false`, or add a health check"),
        ({"keys": {"deploy": {"endpoint_mode": "dnsrr"}}}, "remove `endpoint_mode: dnsrr`"),
    ],
)
def test_a_plan_foretells_the_requests_of_a_tier(options, expected):
    async def story(cluster):
        planned = await cluster.run_on_file("plan", stack("app:2", **options))
        assert expected in " ".join(planned.output.split())

    play(stack("app:1", **options), story)


def test_a_plan_foretells_no_requests_of_a_worker():
    async def story(cluster):
        planned = await cluster.run_on_file("plan", stack("silent:2"))
        assert "for a while no task runs" in planned.output
        assert "requests" not in planned.output

    play(stack("silent:1"), story)
