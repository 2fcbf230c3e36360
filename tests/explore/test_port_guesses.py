"""What users see of releases with a secondary port, and of a standby that waits for its predecessor's lock."""

import asyncio
import json

import pytest

from tests.released.untidy.cluster import Program, ProgramCluster
from tests.support.simulator.loop import run

PROGRAMS = {
    "web": Program(ports=(80,), on_demand=(9229,)),
    "slow": Program(ports=(80,), load_seconds=27),
    "standby": Program(ports=(80,), takes_lock=True),
    "silent": Program(),
    "local": Program(ports=(80,), address="127.0.0.1"),
}
DEADLINE = 30
SWITCH = "`x-stackd: {update: {wait_for_ports: false}}`"


def stack(image, *, action="pause", order="start-first", mount="/srv/lock:/lock", top=None, extension=None, **update):
    service = {
        "image": image,
        "ports": ["8080:80", "9229:9229"],
        "volumes": [mount],
        "deploy": {"update_config": {"order": order, "failure_action": action}, "rollback_config": {"order": order}},
        "x-stackd": {"update": {"progress_deadline": f"{DEADLINE}s", **update}, **(extension or {})},
    }
    return json.dumps({"x-stackd": top or {}, "services": {"web": service}})


def play(first, story, nodes=1):
    async def main():
        async with ProgramCluster(PROGRAMS, nodes=nodes).running() as cluster:
            deployed = await cluster.run_on_file("apply", first)
            assert deployed.exit_code == 0, deployed.output
            await asyncio.sleep(10)
            cluster.open_ports_on_demand()
            await asyncio.sleep(5)
            await story(cluster)

    run(main())


def images(cluster):
    return [process.container.image for process in cluster.processes()]


@pytest.fixture
def allows_handover(monkeypatch):
    """Leave `wait_for_ports` unset, as it is for a service from Docker's API. The reader of stack files would fill it in."""
    monkeypatch.setattr("stackd.spec.defaults._may_be_standby", lambda _: False)


@pytest.mark.parametrize("image", ["web:2", "slow:2"], ids=["at once", "just before the deadline"])
@pytest.mark.parametrize("extension", [{}, {"route": "shop.example.com:80"}])
def test_a_release_that_opens_only_its_main_port_succeeds_with_a_warning(image, extension):
    async def story(cluster):
        released = await cluster.run_on_file("apply", stack(image, order="stop-first", extension=extension))
        assert (released.exit_code, images(cluster)) == (0, [image])
        assert "the published port needs 0.0.0.0:9229" in released.output

    play(stack("web:1", extension=extension), story)


def test_a_restart_does_not_wait_for_a_port_that_was_opened_on_demand():
    async def story(cluster):
        started_at = cluster.now()
        assert (await cluster.run("restart", "shop")).exit_code == 0
        assert cluster.now() - started_at < 12

    play(stack("web:1", order="stop-first"), story)


@pytest.mark.parametrize("action", ["pause", "rollback"])
def test_the_hint_of_a_silent_release_names_the_key_with_which_it_succeeds(action):
    async def story(cluster):
        assert (await cluster.run_on_file("apply", stack("silent:2", order="stop-first", action=action))).exit_code
        assert any(SWITCH in " ".join(problem["other_steps"]) for problem in await cluster.problems())
        released = await cluster.run_on_file("apply", stack("silent:2", order="stop-first", wait_for_ports=False))
        assert (released.exit_code, images(cluster)) == (0, ["silent:2"])

    play(stack("web:1", order="stop-first"), story)


@pytest.mark.parametrize(("nodes", "mount"), [(1, "/srv/lock:/lock"), (1, "/run/lock:/lock"), (2, "/nfs/lock:/lock")])
@pytest.mark.usefixtures("allows_handover")
def test_a_standby_takes_over_in_a_release_and_in_its_rollback(nodes, mount):
    async def story(cluster):
        planned = await cluster.run_on_file("plan", stack("standby:2", mount=mount))
        assert "the old task stops to free its locks" in " ".join(planned.output.split())
        released = await cluster.run_on_file("apply", stack("standby:2", mount=mount))
        assert (released.exit_code, images(cluster)) == (0, ["standby:2"])
        returned = await cluster.run("service", "rollback", "shop_web")
        assert (returned.exit_code, images(cluster)) == (0, ["standby:1"])

    play(stack("standby:1", mount=mount), story, nodes)


@pytest.mark.parametrize("action", ["pause", "rollback", "continue"])
@pytest.mark.parametrize("top", [{}, {"dialect": "compose"}], ids=["unpinned", "pinned"])
@pytest.mark.usefixtures("allows_handover")
def test_the_old_version_restarts_if_the_new_one_stays_silent_after_the_handover(action, top):
    async def story(cluster):
        (old,) = cluster.processes()
        released = await cluster.run_on_file("apply", stack("silent:2", action=action, top=top))
        assert released.exit_code == (6 if action == "rollback" else 5)
        await asyncio.sleep(5)
        (restarted,) = cluster.processes()
        assert restarted is not old
        await asyncio.sleep(3 * DEADLINE)
        assert (restarted.container.running, images(cluster)) == (True, ["standby:1"])

    play(stack("standby:1", top=top), story)


async def _change_leader(cluster):
    await cluster.simulated.kill_manager()
    await cluster.simulated.start_manager()


async def _crash(cluster):
    (process,) = cluster.processes()
    process.host.end(process.container, 1)


async def _pause_and_resume(cluster):
    for verb in ("pause", "resume"):
        await cluster.run("service", verb, "shop_web")


async def _change_a_setting(cluster):
    await cluster.run("service", "update", "--detach", "--label-add", "team=shop", "shop_web")


@pytest.mark.parametrize("disturb", [_change_leader, _crash, _pause_and_resume, _change_a_setting])
@pytest.mark.usefixtures("allows_handover")
def test_the_old_version_restarts_after_a_disturbed_handover(disturb):
    pinned = {"volumes": {"host_folders": "local"}}

    async def story(cluster):
        await cluster.run_on_file("apply", stack("silent:2", extension=pinned), "--detach")
        await asyncio.sleep(DEADLINE + 5)
        assert images(cluster) == ["silent:2"]
        await disturb(cluster)
        await asyncio.sleep(2 * DEADLINE)
        assert images(cluster) == ["standby:1"]

    play(stack("standby:1", extension=pinned), story)


@pytest.mark.parametrize(
    ("image", "keys"),
    [
        pytest.param("local:2", {}, id="listens on loopback"),
        pytest.param("silent:2", {"wait_for_ports": True}, id="declared"),
        pytest.param("silent:2", {"extension": {"route": "shop.example.com:80"}}, id="route"),
        pytest.param("silent:2", {"mount": "/srv/lock:/lock:ro"}, id="read-only mount"),
        pytest.param("silent:2", {"mount": "/etc/localtime:/etc/localtime"}, id="time zone"),
    ],
)
@pytest.mark.usefixtures("allows_handover")
def test_the_old_task_serves_throughout_any_other_unreachable_release(image, keys):
    async def story(cluster):
        (old,) = cluster.processes()
        assert (await cluster.run_on_file("apply", stack(image, **keys))).exit_code == 5
        assert old.container.running

    play(stack("web:1", **keys), story)


def test_the_standby_of_a_stack_file_fails_beside_the_old_task_until_it_need_not_listen():
    async def story(cluster):
        (old,) = cluster.processes()
        released = await cluster.run_on_file("apply", stack("standby:2"))
        assert (released.exit_code, old.container.running) == (5, True)
        assert SWITCH in released.output
        released = await cluster.run_on_file("apply", stack("standby:2", wait_for_ports=False))
        assert (released.exit_code, images(cluster)) == (0, ["standby:2"])

    play(stack("standby:1"), story)
