"""Standalone containers on cluster networks: attachment, status reports and DNS settings."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from stackd.agent.executor.docker import attached_containers as module
from stackd.agent.executor.docker.attached_containers import Guests, why_not
from stackd.agent.executor.docker.engine.container_config import TASK_LABEL
from stackd.agent.executor.docker.engine.records import ContainerEvent, container_of
from stackd.agent.executor.docker.network.attachments import check_subnets
from stackd.agent.executor.docker.network.etc_files import lead_back, lead_to_us
from stackd.base.errors import NotFound, Refused, TaskFault
from stackd.base.ids import NetworkId, NodeId, TaskId
from stackd.base.time import Instant
from stackd.engine.state.model import AttachedContainer
from stackd.engine.state.status import TaskStatus
from stackd.engine.state.taskstate import TaskState
from stackd.engine.state.values import Attachment
from stackd.net.desired_state import NodeNetworks

SHELL = TaskId("c0ffee")
FRONT = NetworkId("front")


def a_guest(**fields: Any) -> AttachedContainer:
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
        self.on: dict[TaskId, AttachedContainer] = {}
        self.refuses = ""
        self.said: list[TaskState] = []

    async def inspect(self, _container: str) -> dict[str, Any]:
        return self.found

    async def take_in(self, guest: AttachedContainer, _container: object) -> None:
        if self.refuses:
            raise TaskFault("net.subnet.overlap", self.refuses)
        self.on[guest.id] = guest

    async def let_go(self, id: TaskId, _container: object) -> None:
        self.on.pop(id, None)

    def guests(self) -> tuple[TaskId, ...]:
        return tuple(self.on)

    def has_on(self, id: TaskId, network: NetworkId) -> bool:
        return id in self.on and any(held.network == network for held in self.on[id].attachments)

    def report(self, status: TaskStatus) -> None:
        assert status.id == SHELL
        self.said.append(status.state)


def play(scenario: Callable[[Host, Guests], Any], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "RETRY_SECONDS", 0.01)

    async def run() -> None:
        host = Host()
        guests = Guests(host, host)  # type: ignore[arg-type]
        guests.report = host.report
        guests.open()
        try:
            async with asyncio.timeout(5):
                await scenario(host, guests)
        finally:
            await guests.close()

    asyncio.run(run())


def told(*guests: AttachedContainer) -> NodeNetworks:
    return NodeNetworks(generation=1, complete=False, guests=guests)


async def until(is_so: Callable[[], object]) -> None:
    while not is_so():
        await asyncio.sleep(0.001)


def happens(action: str) -> ContainerEvent:
    return ContainerEvent(container_id=SHELL, action=action, at=Instant(1))


def test_attached_container_is_connected_only_while_it_runs(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(host: Host, guests: Guests) -> None:
        guests.heed(told(a_guest()))
        await guests.wait_until_on(SHELL, FRONT)
        assert host.said == []
        host.found = inspected(running=False)
        guests.event(happens("die"))
        await until(lambda: host.said[-2:] == [TaskState.COMPLETE] * 2)  # repeated until the manager agrees
        assert not host.on
        guests.heed(told(a_guest(runs=False)))
        host.found = inspected()
        guests.event(happens("start"))
        await until(lambda: host.said[-1] is TaskState.RUNNING)
        assert host.on

    play(scenario, monkeypatch)


def test_removed_or_detached_container_is_disconnected_from_its_networks(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(host: Host, guests: Guests) -> None:
        guests.heed(told(a_guest()))
        await guests.wait_until_on(SHELL, FRONT)
        host.found = {}
        guests.event(happens("destroy"))
        await until(lambda: TaskState.REMOVE in host.said)
        guests.heed(told())
        await until(lambda: not host.on)
        host.found = inspected()
        guests.heed(told(a_guest()))
        await guests.wait_until_on(SHELL, FRONT)
        guests.heed(told())
        await until(lambda: not host.on)

    play(scenario, monkeypatch)


def test_failed_network_attach_reports_the_reason_to_the_caller(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(host: Host, guests: Guests) -> None:
        assert await guests.find("shell") == (SHELL, "shell")
        host.refuses = "the addresses mean another network"
        guests.heed(told(a_guest()))
        with pytest.raises(Refused, match="another network"):
            await guests.wait_until_on(SHELL, FRONT)
        host.found = {}
        with pytest.raises(NotFound, match='no container named "nobody"'):
            await guests.find("nobody")

    play(scenario, monkeypatch)


@pytest.mark.parametrize(
    ("found", "reason"),
    [
        (inspected(running=False), "has stopped"),
        (inspected(label=TASK_LABEL), "is a task of the cluster"),
        (inspected(mode="host"), "uses the host's network"),
        (inspected(mode="container:abc"), "shares another container's network"),
    ],
)
def test_network_attach_rejects_tasks_stopped_containers_and_shared_namespaces(found: dict[str, Any], reason: str) -> None:
    refused = why_not(found)
    assert refused is not None
    assert reason in refused[0]


def test_network_attach_rejects_a_subnet_that_overlaps_a_docker_network() -> None:
    check_subnets(a_guest(), container_of(inspected()))
    with pytest.raises(TaskFault, match="overlaps a Docker network"):
        check_subnets(a_guest(), container_of(inspected(address="10.9.1.1")))


def test_detaching_a_container_restores_its_resolv_conf(tmp_path: Path) -> None:
    files = tmp_path / "containers" / SHELL
    files.mkdir(parents=True)
    kept, file = tmp_path / "kept", files / "resolv.conf"
    container = container_of(inspected() | {"ResolvConfPath": str(file)})
    file.write_text("nameserver 192.0.2.53\n")
    assert lead_to_us(container, kept) == ("192.0.2.53",)
    assert "nameserver 127.0.0.11" in file.read_text()
    assert lead_to_us(container, kept) == ("192.0.2.53",)  # as for a second network
    lead_back(str(file), kept)
    assert file.read_text() == "nameserver 192.0.2.53\n"
    assert not kept.exists()


def test_attached_container_keeps_dockers_embedded_dns_as_its_upstream(tmp_path: Path) -> None:
    files = tmp_path / "containers" / SHELL
    files.mkdir(parents=True)
    file = files / "resolv.conf"
    file.write_text("nameserver 127.0.0.11\noptions ndots:0\n")
    container = container_of(inspected() | {"ResolvConfPath": str(file)})
    assert lead_to_us(container, tmp_path / "kept") == ("127.0.0.11",)
    assert file.read_text() == "nameserver 127.0.0.11\noptions ndots:0\n"
