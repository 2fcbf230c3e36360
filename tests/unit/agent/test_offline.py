"""A node without a leader, in virtual time."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from itertools import pairwise
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from stackd.agent.offline import mode
from stackd.agent.offline.mode import OfflineMode, OfflineSettings
from stackd.agent.offline.saved_state import SavedState, load_state, save_state
from stackd.agent.routing_mesh import RoutingMeshNode
from stackd.agent.tasks.task_set import TaskSet
from stackd.base.time import SECOND
from stackd.engine.state.services.restart_rules import has_movable_data
from stackd.engine.state.task_state import TaskState
from stackd.ingress.desired_state import NO_INGRESS, HostCertificate, IngressRoute, NodeIngress
from stackd.net.probes.paths import ProbePeers
from stackd.net.routing_mesh.desired_state import HostWeight, MeshPort, NodeMeshPorts, without_hosts
from stackd.spec.routing.rules import BasicAuth, Rules
from stackd.spec.stack import (
    ContainerSpec,
    Mount,
    MountType,
    RestartCondition,
    RestartPolicy,
    ServiceSettings,
    TaskSpec,
    WhenLost,
)
from tests.support.builders.agent import NODE, a_host, an_assignment, assignments
from tests.support.simulator.executor import FakeExecutor
from tests.support.simulator.loop import VirtualClock, run

CRASHING = TaskSpec(container=ContainerSpec(image="img:exits-3-after-2s"), restart=RestartPolicy(max_attempts=3))


@pytest.fixture
def offline(tmp_path, monkeypatch):
    """Provide a function that leaves a crashing task on a rebooted node for a while. It returns the times of the task's starts,
    and why it then waits.
    """
    save_state(tmp_path / "offline", SavedState(boot="earlier", machine="this"))
    monkeypatch.setattr(OfflineMode, "_save", lambda _self: asyncio.sleep(0))  # virtual time doesn't wait for threads

    async def main(spec=CRASHING, machine="this", veto="", leader_at=0, **fields):
        monkeypatch.setattr(mode, "machine_identity", lambda: machine)
        host, clock, loop, starts = a_host(), VirtualClock(), asyncio.get_running_loop(), []
        monitor = SimpleNamespace(set_peers=id, peers=ProbePeers(), heard=frozenset())
        began = loop.time()

        def report(status):
            if status.state is TaskState.STARTING:
                starts.append(loop.time() - began)

        with suppress(TimeoutError):
            async with asyncio.timeout(200), asyncio.TaskGroup() as group:
                tasks = TaskSet(NODE, FakeExecutor(host, clock), host.states, report, clock, group)
                task = replace(an_assignment("t1", spec=spec), **{"has_movable_data": False, **fields})
                tasks.apply(assignments(1, task, specs=[spec]))
                settings = OfflineSettings(tmp_path / "offline", lambda: veto)
                node = OfflineMode(settings, clock, tasks, RoutingMeshNode(), SimpleNamespace(desired=NO_INGRESS), monitor)
                if leader_at:
                    loop.call_later(leader_at, node.on_assignments)
                await node.run()
        return starts, node.waiting().get("t1", "")

    return lambda **options: run(main(**options))


def test_task_is_restarted_after_twenty_seconds_with_the_delay_and_the_attempts_that_are_left(offline) -> None:
    (_, second, third), why = offline(restarts=(1,))
    assert 20 <= second < 23
    assert third - second >= 2 + 5
    assert "restart policy" in why


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        ({"desired": TaskState.COMPLETE}, ""),
        ({"leader_at": 19}, ""),
        ({"spec": replace(CRASHING, fence=True)}, "fenced"),
        ({"spec": replace(CRASHING, restart=RestartPolicy(condition=RestartCondition.NONE))}, "restart policy"),
        ({"is_canary": True}, "canary"),
        ({"has_movable_data": True}, "storage"),
        ({"machine": "another"}, "clone"),
        ({"machine": ""}, "clone"),
        ({"veto": "turned off"}, "turned off"),
    ],
)
def test_task_that_must_not_run_twice_waits_for_a_leader(offline, options, reason) -> None:
    starts, why = offline(**options)
    assert (len(starts), reason in why, bool(why)) == (1, True, bool(reason))


@pytest.mark.parametrize(
    ("mount", "when_lost", "expected"),
    [
        ({}, WhenLost.WAIT, False),
        ({}, WhenLost.RESTORE, True),
        ({"driver_options": (("device", ":/data"), ("o", "addr=nas"), ("type", "nfs"))}, WhenLost.WAIT, True),
        ({"type": MountType.BIND}, WhenLost.WAIT, True),
        ({"type": MountType.BIND, "read_only": True}, WhenLost.EMPTY, False),
    ],
)
def test_storage_is_movable_unless_it_stays_with_its_node(mount, when_lost, expected) -> None:
    mounts = (Mount(**{"type": MountType.VOLUME, "source": "data", "target": "/data", **mount}),)
    spec = TaskSpec(container=ContainerSpec(image="db", mounts=mounts))
    assert has_movable_data(spec, ServiceSettings(when_lost=when_lost)) is expected


def test_saved_routes_have_no_keys_or_passwords_and_fail_closed(tmp_path) -> None:
    plain = IngressRoute(host="a.test", path="/", service="web", port=80)
    sites = plain, replace(plain, secure=True), replace(plain, rules=Rules(basic_auth=BasicAuth(logins=(("ann", "hunter2"),))))
    ingress = NodeIngress(ports=(80, 443), sites=sites, chains=(HostCertificate(host="a.test", pem=b"hunter2"),))
    save_state(tmp_path / "offline", SavedState(ingress=ingress))
    assert b"hunter2" not in (tmp_path / "offline").read_bytes()
    assert [one.status for one in load_state(tmp_path / "offline").ingress.sites] == [0, 503, 503]


def test_port_loses_its_dead_hosts_unless_it_has_no_other() -> None:
    dead, live = HostWeight(host="dead", tasks=1), HostWeight(host="live", tasks=1)
    ports = tuple(MeshPort(protocol="tcp", number=80, service="web", shares=one) for one in ((dead, live), (dead,)))
    mesh = without_hosts(NodeMeshPorts(here="", hosts=(), complete=True, entrances=ports), frozenset({"dead"}))
    assert [one.shares for one in mesh.entrances] == [(live,), (dead,)]


def test_restarts_back_off_without_a_leader_too(offline) -> None:
    starts, _ = offline(spec=replace(CRASHING, restart=RestartPolicy()), max_restart_delay_ns=40 * SECOND)
    pauses = [later - earlier - 2 for earlier, later in pairwise(starts[1:6])]
    assert pauses == pytest.approx([10, 20, 40, 40], abs=2)


@pytest.mark.parametrize(("restarts_at_once", "expected"), [(True, [0, 10, 20]), (False, [5, 10, 20])])
def test_first_restart_without_a_leader_is_immediate_unless_a_delay_is_written(offline, restarts_at_once, expected) -> None:
    spec = TaskSpec(container=ContainerSpec(image="img:exits-3-after-30s"))
    starts, _ = offline(spec=spec, max_restart_delay_ns=40 * SECOND, restarts_at_once=restarts_at_once)
    pauses = [later - earlier - 30 for earlier, later in pairwise(starts[:4])]
    assert pauses == pytest.approx(expected, abs=2)
