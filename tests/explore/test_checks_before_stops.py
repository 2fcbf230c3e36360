"""What users see of a release that can't start, of an awaited service that runs once, and of the order of stops."""

import asyncio
import json

import pytest

from tests.released.untidy.cluster import Program, ProgramCluster
from tests.support.simulator.loop import run

PROGRAMS = {"web": Program(ports=(80,)), "postgres": Program(ports=(5432,)), "app": Program(), "migrate": Program()}


def play(first, story):
    async def main():
        async with ProgramCluster(PROGRAMS, nodes=1).running() as cluster:
            deployed = await cluster.run_on_file("apply", first)
            assert deployed.exit_code == 0, deployed.output
            await story(cluster, cluster.simulated.nodes[0].host)

    run(main())


def stack(top=None, **services):
    return json.dumps({"x-stackd": top or {}, "services": services, "volumes": {"data": {}}})


def web(image="web:1", *ports, **keys):
    return {"image": image, "ports": ["8080:80", *ports], "volumes": ["data:/data"], **keys}


def images(cluster):
    return sorted(process.container.image for process in cluster.processes())


@pytest.mark.parametrize("port", ["9090:80", {"published": 9090, "target": 80, "mode": "host"}], ids=["ingress", "host"])
def test_a_busy_port_fails_the_release_while_the_old_task_serves_and_the_same_command_retries_it(port):
    async def story(cluster, host):
        serving = cluster.processes()
        host.busy_ports.add(9090)
        released = await cluster.run_on_file("apply", stack(web=web("web:2", port)))
        assert released.exit_code != 0
        assert "port 9090/tcp is already in use" in released.output
        await asyncio.sleep(30)
        assert cluster.processes() == serving
        host.busy_ports.clear()
        assert (await cluster.run_on_file("apply", stack(web=web("web:2", port)))).exit_code == 0
        assert images(cluster) == ["web:2"]

    play(stack(web=web()), story)


@pytest.mark.parametrize("keys", [{}, {"deploy": {"restart_policy": {"condition": "none"}}}], ids=["default", "no restarts"])
@pytest.mark.parametrize("top", [{}, {"dialect": "compose"}], ids=["swarm", "compose"])
@pytest.mark.parametrize(("image", "after"), [("web:fails-at-start", ["web:1"]), ("web:exits-1-after-1s", [])])
def test_the_old_version_returns_to_its_data_only_if_the_new_program_never_ran(image, after, top, keys):
    async def story(cluster, _):
        assert (await cluster.run_on_file("apply", stack(top, web=web(image, **keys)))).exit_code != 0
        await asyncio.sleep(30)
        assert [running for running in images(cluster) if running != image] == after

    play(stack(top, web=web(**keys)), story)


def test_the_old_version_returns_after_more_rejected_releases_than_the_history_holds():
    async def story(cluster, _):
        for image in (*(f"web:missing-{number}" for number in range(6)), "web:fails-at-start"):
            assert (await cluster.run_on_file("apply", stack(web=web(image)))).exit_code != 0
        await asyncio.sleep(5)
        assert images(cluster) == ["web:1"]

    play(stack(web=web()), story)


def test_a_port_moves_between_the_services_of_one_release():
    async def story(cluster, _):
        released = await cluster.run_on_file("apply", stack(web={"image": "web:2"}, api=web("web:3")))
        assert (released.exit_code, images(cluster)) == (0, ["web:2", "web:3"])

    play(stack(web={"image": "web:1", "ports": ["8080:80"]}, api={"image": "web:1"}), story)


def migrating(version, top, migration="exits-0-after-1s"):
    awaits = {"migrate": {"condition": "service_completed_successfully"}}
    migrate = {"image": f"migrate:{migration}", "restart": "no", "environment": {"VERSION": version}}
    return stack(top, web={"image": f"web:{version}", "depends_on": awaits}, migrate=migrate)


@pytest.mark.parametrize("top", [{}, {"dialect": "compose"}], ids=str)
def test_an_awaited_service_without_restarts_runs_once_for_each_version(top):
    async def story(cluster, host):
        started = []
        host.watchers.append(lambda _, container: started.append(container.image))
        repeated = await cluster.run_on_file("apply", migrating("1", top))
        assert "has no effect" not in repeated.output
        assert (await cluster.run_on_file("apply", migrating("2", top))).exit_code == 0
        assert (await cluster.run_on_file("apply", migrating("3", top, "exits-1-after-1s"))).exit_code != 0
        await asyncio.sleep(30)
        assert (started, images(cluster)) == (["migrate:exits-0-after-1s", "web:2", "migrate:exits-1-after-1s"], ["web:2"])

    play(migrating("1", top), story)


def application(version):
    variables = {"environment": {"VERSION": version}}
    awaits = {"migrate": {"condition": "service_completed_successfully"}}
    return stack(
        db={"image": "postgres:1", "volumes": ["data:/var/lib/postgresql/data"], **variables},
        migrate={
            "image": "migrate:exits-0-after-1s",
            "restart": "no",
            "depends_on": {"db": {"condition": "service_healthy"}},
            **variables,
        },
        worker={"image": "app:stops-8s", "depends_on": awaits, **variables},
    )


@pytest.mark.parametrize("command", ["apply", "restart shop", "stack rm shop --yes"])
def test_a_worker_stops_before_its_database(command):
    async def story(cluster, host):
        ended = []
        host.exit_watchers.append(lambda _, container: ended.append(container.slot))
        if command == "apply":
            result = await cluster.run_on_file("apply", application("2"))
        else:
            result = await cluster.run(*command.split())
        assert result.exit_code == 0, result.output
        await asyncio.sleep(15)
        assert [slot for slot in ended if "migrate" not in slot] == ["shop_worker.1", "shop_db.1"]

    play(application("1"), story)
