"""Tests of migrating stateless and stateful services from Swarm and back, and of the cases that are refused."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from stackd.api.control.service import TASKS, Tasks
from stackd.api.control.swarm_migration import SWARM, SwarmRequest, SwarmServiceView, SwarmTaskView, SwarmView, SwarmViews
from stackd.base.errors import Refused
from stackd.cli.commands.takeover.from_swarm import SwarmMigration, SwarmRelease
from stackd.cli.stack_files import StackFile
from stackd.spec.files import DictFiles
from stackd.spec.load import load_stack
from stackd.spec.load_context import LoadContext
from tests.support.fakes.control_service import MemoryDaemon

FILE = """
services:
  web: {image: web, ports: [{target: 80, published: 80, mode: host}], volumes: ["/etc/localtime:/etc/localtime:ro"]}
  proxy: {image: proxy, volumes: ["/var/run/docker.sock:/var/run/docker.sock"]}
  db: {image: db, volumes: ["data:/data"]}
  files: {image: files, volumes: ["/srv/files:/files"]}
volumes: {data: }
"""


def a_task(service: str, slot: int = 1, **fields: Any) -> SwarmTaskView:
    name = f"{service}.{slot}.there"
    return SwarmTaskView(service=service, slot=slot, container_id=name, name=name, started_at="2026-04-19T12:00:00Z", **fields)


def a_service(name: str, *nodes: str, **fields: Any) -> SwarmServiceView:
    return SwarmServiceView(name=name, wanted=len(nodes), nodes=nodes, **fields)


class Nodes:
    """A fake cluster of two Swarm hosts, the first being the Swarm manager. It records the requested migration steps."""

    def __init__(self, *, ports: bool = True, manages: bool = True) -> None:
        tasks = [a_task("shop_web"), a_task("shop_proxy"), a_task("shop_files")], [a_task("shop_db", volumes=("shop_data",))]
        services = [a_service(one.service, "s1") for one in tasks[0]] + [a_service("shop_db", "s2")]
        self.views = [
            SwarmView(node=f"w{number}", node_id=f"n{number}", swarm_node=f"s{number}", leads_ports=ports, tasks=tuple(found))
            for number, found in enumerate(tasks, 1)
        ]
        if manages:
            self.views[0] = replace(self.views[0], manages=True, services=tuple(services))
        self.steps: list[tuple[str, tuple[str, ...]]] = []
        self.daemon = MemoryDaemon()
        self.daemon.handlers[SWARM] = self.answer
        self.daemon.handlers[TASKS] = lambda _: Tasks(items=())

    def answer(self, asked: SwarmRequest) -> SwarmViews:
        if asked.step != "look":
            self.steps.append((asked.step, asked.services))
        return SwarmViews(items=tuple(self.views))


def files(text: str = FILE) -> list[StackFile]:
    return [StackFile("shop.yaml", load_stack(text.encode(), LoadContext("shop.yaml", "shop", DictFiles({}), {})))]


def test_swarm_migration_stops_stateful_services_first_and_starts_stateless_ones_alongside() -> None:
    move = SwarmMigration(Nodes().daemon, files())
    fates = {(one.service, one.node): one.fate for one in move.containers}
    assert fates == {
        ("shop_web", "w1"): "followed",
        ("shop_proxy", "w1"): "followed",
        ("shop_files", "w1"): "replaced",
        ("shop_db", "w2"): "replaced",
    }
    assert [(one.volume, one.service, one.slot, one.node_id) for one in move.volume_affinities] == [
        ("shop_data", "shop_db", 1, "n2")
    ]


def test_swarm_migration_stops_services_with_ports_first_if_ports_cannot_be_redirected() -> None:
    move = SwarmMigration(Nodes(ports=False).daemon, files())
    assert {one.service for one in move.containers if one.fate == "followed"} == {"shop_proxy"}


def test_swarm_migration_is_refused_without_a_swarm_manager_in_the_cluster() -> None:
    with pytest.raises(Refused, match="no node in this cluster is a manager of the swarm"):
        SwarmMigration(Nodes(manages=False).daemon, files())


def test_swarm_migration_is_refused_if_a_service_runs_on_a_host_outside_the_cluster() -> None:
    nodes = Nodes()
    nodes.views[0] = replace(nodes.views[0], services=(a_service("shop_web", "s1", "s9"),))
    with pytest.raises(Refused, match="shop_web also runs on hosts that are not in this cluster"):
        SwarmMigration(nodes.daemon, files())


def test_swarm_migration_does_not_finish_if_a_host_mode_port_would_be_lost() -> None:
    nodes = Nodes()
    with pytest.raises(Refused, match="shop_web has no task on w1"):
        SwarmMigration(nodes.daemon, files()).finish()
    assert nodes.steps == []


def test_swarm_migration_is_undone_if_the_deployment_is_refused() -> None:
    nodes = Nodes()
    with pytest.raises(Refused), SwarmMigration(nodes.daemon, files()).register_successors():
        raise Refused("x", "no")
    assert [step for step, _ in nodes.steps] == ["take", "forget"]


def test_release_command_returns_a_stack_to_docker_swarm_after_an_interrupted_migration() -> None:
    nodes = Nodes()
    assert SwarmRelease(nodes.daemon, "shop").services == ()
    nodes.views[1] = replace(nodes.views[1], beside=("shop_web",))
    back = SwarmRelease(nodes.daemon, "shop")
    assert back.services == ("shop_web",)
    back.begin()
    assert back.advance() == ()
    assert nodes.steps == [("forget", ())]


def test_moving_back_to_swarm_restarts_a_service_there_after_its_last_stackd_task_stops() -> None:
    nodes = Nodes()
    silent = tuple(a_service(name, "s1", silent=True) for name in ("shop_db", "shop_web"))
    nodes.views = [SwarmView(node="w1", node_id="n1", swarm_node="s1", manages=True, services=silent)]
    nodes.views = [replace(nodes.views[0], own=("shop_db.1.x", "shop_web.1.x"), running=("shop_db.1.x",))]
    back = SwarmRelease(nodes.daemon, "shop")
    assert back.services == ("shop_db", "shop_web")
    assert back.advance() == ("shop_db.1.x", "shop_web.1.x")
    nodes.views = [replace(nodes.views[0], own=(), running=())]
    assert back.advance() == ()
    assert nodes.steps == [("wake", ("shop_web",)), ("wake", ("shop_db", "shop_web")), ("forget", ())]
