"""A failed release names the setting that would have prevented it, and no setting that wouldn't."""

import asyncio
import json

import pytest

from tests.released.untidy.cluster import Program, ProgramCluster
from tests.support.simulator.loop import VirtualClock, run

PROGRAMS = {"nginx": Program(ports=(80,)), "app": Program(ports=(8000,), load_seconds=4)}
ROUTED = {"x-stackd": {"route": "app.example.com:8000"}}
UPLOADS = {"volumes": ["files:/app/media"]}


def ordered(order):
    return {"deploy": {"update_config": {"order": order}}}


def reports_of_crash(keys, log="ImportError"):
    """Return the error and the status after a release in which the new task of `app` exits while it loads."""

    def file(image):
        proxy = {"image": "nginx:1", "depends_on": ["app"], "x-stackd": {"route": "shop.example.com:80"}}
        services = {"proxy": proxy, "app": {"image": image, **keys}}
        return json.dumps({"services": services, "volumes": {"files": {}}})

    async def main():
        async with ProgramCluster(PROGRAMS, nodes=1).running() as cluster:
            assert (await cluster.run_on_file("apply", file("app:1"))).exit_code == 0
            await asyncio.sleep(10)
            applying = asyncio.create_task(cluster.run_on_file("apply", file("app:2")))
            while not applying.done():
                await asyncio.sleep(1)
                for process in cluster.processes():
                    if process.container.image == "app:2":
                        process.container.lines.append((VirtualClock().now(), log.encode()))
                        process.host.end(process.container, 1)
            assert applying.result().exit_code in (5, 6)
            return applying.result().output.partition("error[")[2], (await cluster.run("why", "shop")).output

    return [" ".join(text.split()) for text in run(main())]


@pytest.mark.parametrize(
    ("keys", "is_named"),
    [
        ({}, True),
        (ROUTED, True),
        (ordered("stop-first"), False),
        (ordered("start-first"), False),
    ],
)
def test_collision_with_the_old_task_names_stop_first_if_stackd_chose_the_order(keys, is_named):
    for text in reports_of_crash(keys, "could not acquire the scheduler lock"):
        assert ("`order: stop-first`" in text) == is_named


@pytest.mark.parametrize(
    ("log", "is_named"),
    [
        ("", False),
        ("ModuleNotFoundError: No module named 'filelock'", False),
        ("Could not find rake-13 in Gemfile.lock, or get package-lock.json", False),
        ("A server is already running. Check tmp/pids/server.pid.", True),
        ("sqlite3.OperationalError: database is locked", True),
        ("bind: Address already in use", True),
    ],
)
def test_only_a_log_that_shows_a_collision_names_stop_first(log, is_named):
    for text in reports_of_crash({}, log):
        assert ("`order: stop-first`" in text) == is_named


@pytest.mark.parametrize(
    ("keys", "is_named"),
    [
        (UPLOADS, True),
        (UPLOADS | {"environment": {"DB": "/app/media/app.sqlite3"}}, False),
        (UPLOADS | {"x-stackd": {"volumes": {"shared": ["/app/media"]}}}, False),
    ],
)
def test_outage_names_the_mount_that_two_versions_might_share(keys, is_named):
    for text in reports_of_crash(keys):
        assert ("`x-stackd: {volumes: {shared: [/app/media]}}`" in text) == is_named
