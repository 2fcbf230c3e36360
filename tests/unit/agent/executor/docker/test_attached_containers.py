"""Standalone containers on cluster networks: attachment, status reports and DNS settings."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from stackd.agent.executor.docker import attached_containers
from stackd.agent.executor.docker.attached_containers import AttachedContainers, attach_refusal
from stackd.agent.executor.docker.engine.container_config import TASK_LABEL, FileMount
from stackd.agent.executor.docker.engine.records import ContainerEvent, parse_container
from stackd.agent.executor.docker.network.attachments import check_subnets
from stackd.agent.executor.docker.network.etc_files import override_resolv_conf, restore_resolv_conf
from stackd.agent.executor.docker.overlay_json import MODE_LABEL, for_engine
from stackd.base.errors import NotFound, Refused, TaskFault
from stackd.base.ids import NetworkId, NodeId, TaskId
from stackd.base.time import Instant
from stackd.engine.state.model import AttachedContainer
from stackd.engine.state.status import TaskStatus
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import Attachment
from stackd.net.desired_state import NodeNetworks

SHELL = TaskId("c0ffee")
FRONT = NetworkId("front")


def an_attached_container(**fields: Any) -> AttachedContainer:
    held = (Attachment(network=FRONT, v4="10.9.0.5/24"),)
    return AttachedContainer(id=SHELL, name="shell", node_id=NodeId("n1"), created_at=Instant(1), attachments=held, **fields)


def inspected(*, running: bool = True, mode: str = "bridge", label: str = "", address: str = "172.17.0.2") -> dict[str, Any]:
    """Return Docker inspect data for the test container."""
    return {
        "Id": SHELL,
        "Name": "/shell",
        "State": {
            "Status": "running" if running else "exited",
            "Running": running,
            "Pid": 7 if running else 0,
            "ExitCode": 0,
            "OOMKilled": False,
            "Error": "",
            "FinishedAt": "0001-01-01T00:00:00Z",
        },
        "Config": {"Labels": {label: "t1"} if label else {}, "Hostname": "c0ffee"},
        "HostConfig": {"NetworkMode": mode},
        "NetworkSettings": {"Networks": {"bridge": {"IPAddress": address, "IPPrefixLen": 16, "Gateway": "172.17.0.1"}}},
    }


class Host:
    """A fake Docker Engine and overlay with at most one container. `connected` holds the attached containers."""

    def __init__(self) -> None:
        self.found: dict[str, Any] = inspected()
        self.connected: dict[TaskId, AttachedContainer] = {}
        self.refuses = ""
        self.reported: list[TaskState] = []

    async def inspect(self, _container: str) -> dict[str, Any]:
        return self.found

    async def attach(self, guest: AttachedContainer, _container: object) -> None:
        if self.refuses:
            raise TaskFault("net.subnet.overlap", self.refuses)
        self.connected[guest.id] = guest

    async def detach(self, id: TaskId, _container: object) -> None:
        self.connected.pop(id, None)

    def attached_containers(self) -> tuple[TaskId, ...]:
        return tuple(self.connected)

    def is_connected(self, id: TaskId, network: NetworkId) -> bool:
        return id in self.connected and any(held.network == network for held in self.connected[id].attachments)

    def report(self, status: TaskStatus) -> None:
        assert status.id == SHELL
        self.reported.append(status.state)


def play(scenario: Callable[[Host, AttachedContainers], Any], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(attached_containers, "RETRY_SECONDS", 0.01)

    async def run() -> None:
        host = Host()
        attached = AttachedContainers(host, host, Path("/nonexistent"))  # type: ignore[arg-type]
        attached.report = host.report
        attached.open()
        try:
            async with asyncio.timeout(5):
                await scenario(host, attached)
        finally:
            await attached.close()

    asyncio.run(run())


def network_update(*attached: AttachedContainer) -> NodeNetworks:
    return NodeNetworks(generation=1, complete=False, guests=attached)


async def until(is_so: Callable[[], object]) -> None:
    while not is_so():
        await asyncio.sleep(0.001)


def container_event(action: str) -> ContainerEvent:
    return ContainerEvent(container_id=SHELL, action=action, at=Instant(1))


def test_standalone_container_is_connected_to_its_overlay_network_only_while_it_runs(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(host: Host, attached: AttachedContainers) -> None:
        attached.apply(network_update(an_attached_container()))
        await attached.wait_connected(SHELL, FRONT)
        assert host.reported == []
        host.found = inspected(running=False)
        attached.event(container_event("die"))
        await until(lambda: host.reported[-2:] == [TaskState.COMPLETE] * 2)  # repeated until the manager agrees
        assert not host.connected
        attached.apply(network_update(an_attached_container(runs=False)))
        host.found = inspected()
        attached.event(container_event("start"))
        await until(lambda: host.reported[-1] is TaskState.RUNNING)
        assert host.connected

    play(scenario, monkeypatch)


def test_removed_or_detached_container_is_disconnected_from_its_networks(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(host: Host, attached: AttachedContainers) -> None:
        attached.apply(network_update(an_attached_container()))
        await attached.wait_connected(SHELL, FRONT)
        host.found = {}
        attached.event(container_event("destroy"))
        await until(lambda: TaskState.REMOVE in host.reported)
        attached.apply(network_update())
        await until(lambda: not host.connected)
        host.found = inspected()
        attached.apply(network_update(an_attached_container()))
        await attached.wait_connected(SHELL, FRONT)
        attached.apply(network_update())
        await until(lambda: not host.connected)

    play(scenario, monkeypatch)


def test_failed_network_attach_reports_the_reason_to_the_caller(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(host: Host, attached: AttachedContainers) -> None:
        assert await attached.find("shell") == (SHELL, "shell")
        host.refuses = "the addresses mean another network"
        attached.apply(network_update(an_attached_container()))
        with pytest.raises(Refused, match="another network"):
            await attached.wait_connected(SHELL, FRONT)
        host.found = {}
        with pytest.raises(NotFound, match='no container named "nobody"'):
            await attached.find("nobody")

    play(scenario, monkeypatch)


@pytest.mark.parametrize(
    ("found", "reason"),
    [
        (inspected(running=False), "has stopped"),
        (inspected(label=TASK_LABEL), "is a task of a stackd service"),
        (inspected(mode="host"), "uses the host's network"),
        (inspected(mode="container:abc"), "shares another container's network"),
    ],
)
def test_network_attach_rejects_tasks_stopped_containers_and_shared_namespaces(found: dict[str, Any], reason: str) -> None:
    refused = attach_refusal(found)
    assert refused is not None
    assert reason in refused[0]


def test_network_attach_rejects_a_subnet_that_overlaps_a_docker_network() -> None:
    check_subnets(an_attached_container(), parse_container(inspected()))
    with pytest.raises(TaskFault, match="overlaps a Docker network"):
        check_subnets(an_attached_container(), parse_container(inspected(address="10.9.1.1")))


def test_detaching_a_container_restores_its_resolv_conf(tmp_path: Path) -> None:
    files = tmp_path / "containers" / SHELL
    files.mkdir(parents=True)
    kept, file = tmp_path / "kept", files / "resolv.conf"
    container = parse_container(inspected() | {"ResolvConfPath": str(file)})
    file.write_text("nameserver 192.0.2.53\n")
    assert override_resolv_conf(container, kept) == ("192.0.2.53",)
    assert "nameserver 127.0.0.11" in file.read_text()
    assert override_resolv_conf(container, kept) == ("192.0.2.53",)  # as for a second network
    restore_resolv_conf(str(file), kept)
    assert file.read_text() == "nameserver 192.0.2.53\n"
    assert not kept.exists()


def test_standalone_container_on_an_overlay_keeps_dockers_embedded_dns_as_its_upstream(tmp_path: Path) -> None:
    files = tmp_path / "containers" / SHELL
    files.mkdir(parents=True)
    file = files / "resolv.conf"
    file.write_text("nameserver 127.0.0.11\noptions ndots:0\n")
    container = parse_container(inspected() | {"ResolvConfPath": str(file)})
    assert override_resolv_conf(container, tmp_path / "kept") == ("127.0.0.11",)
    assert file.read_text() == "nameserver 127.0.0.11\noptions ndots:0\n"


@pytest.mark.parametrize(
    ("asked", "has_egress", "mode", "label"),
    [
        ("", True, "default", None),
        ("lan", True, "lan", None),
        ("back", True, "bridge", "back"),
        ("back", False, "none", "back"),
    ],
)
def test_network_mode_is_replaced_only_if_it_names_a_cluster_network(asked, has_egress, mode, label):
    body = {"Cmd": ["serve"], "HostConfig": {"NetworkMode": asked}}
    sent = for_engine(body, {"back"}, FileMount("/state/gate", "/gate"), {}, has_egress=has_egress)
    assert (sent["HostConfig"]["NetworkMode"], sent["Labels"].get(MODE_LABEL)) == (mode, label)
