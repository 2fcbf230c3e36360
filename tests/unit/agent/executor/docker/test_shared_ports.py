"""The choice between ports that stackd shares and ports that Docker publishes, and the detection of Docker's network."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Set
from pathlib import Path

import pytest

from stackd.agent.executor.docker.engine import host_network
from stackd.agent.executor.docker.engine.container_config import create_body, with_shared_ports
from stackd.agent.executor.docker.engine.host_network import EngineNetwork, parse_engine_network
from stackd.agent.executor.docker.engine.records import parse_container
from stackd.agent.executor.docker.network import shared_ports
from stackd.agent.executor.docker.network.shared_ports import ListenMode, SharedPorts
from stackd.agent.executor.network.listeners import IN_FLIGHT_SECONDS
from stackd.spec.stack import NetworkAttachment, Port, PublishMode, TaskSpec
from tests.support.builders.docker import a_context

WEB = Port(target=80, published=8080)
ADMIN = Port(target=81, published=8081, mode=PublishMode.HOST)


def a_spec(*ports: Port, network: str = "") -> TaskSpec:
    return a_context(task={"ports": ports, "networks": (NetworkAttachment(network=network),) if network else ()}).spec


def shared_ports_of(tmp_path: Path, found: EngineNetwork | None) -> SharedPorts:
    front = SharedPorts(tmp_path, "data1")
    front.engine_network = found
    return front


def test_replicas_share_only_tcp_and_udp_ingress_ports_with_a_published_number(tmp_path: Path) -> None:
    front = shared_ports_of(tmp_path, EngineNetwork())
    unnumbered, sctp = Port(target=82), Port(target=83, published=8083, protocol="sctp")
    assert front.ports_to_share(a_spec(WEB, ADMIN, unnumbered, sctp)) == (WEB,)
    assert front.ports_to_share(a_spec(Port(target=80, published=80), network="host")) == ()
    assert shared_ports_of(tmp_path, None).ports_to_share(a_spec(WEB)) == ()


def test_host_mode_ports_are_shared_for_a_service_that_migrates_from_swarm(tmp_path: Path) -> None:
    front = shared_ports_of(tmp_path, EngineNetwork())
    front.listen_mode = lambda service: ListenMode.ASIDE if service == "shop_web" else ListenMode.OWN
    assert front.ports_to_share(a_spec(WEB, ADMIN), "shop_web") == (WEB, ADMIN)
    assert front.ports_to_share(a_spec(WEB, ADMIN), "shop_api") == (WEB,)


@pytest.mark.parametrize(
    ("forwarded", "expected"), [(False, {}), (True, {"80/tcp": [{"HostIp": "127.0.0.1", "HostPort": ""}]})]
)
def test_shared_port_gets_a_loopback_binding_only_if_docker_uses_nat_rules(
    forwarded: bool, expected: dict[str, object]
) -> None:
    body = with_shared_ports(create_body(a_context(task={"ports": (WEB, ADMIN)}), "data1", ()), [WEB], forwarded=forwarded)
    assert body["HostConfig"]["PortBindings"] == {"81/tcp": [{"HostIp": "", "HostPort": "8081"}], **expected}
    assert body["Labels"]["stackd.ports"] == "shared"


def test_container_label_records_that_docker_publishes_its_ports_if_replicas_share_none() -> None:
    before = create_body(a_context(task={"ports": (ADMIN,)}), "data1", ())
    body = with_shared_ports(before, [], forwarded=True)
    assert body["HostConfig"] == before["HostConfig"]
    assert body["Labels"]["stackd.ports"] == "alone"


def bridge(gateway: str, **options: str) -> dict[str, object]:
    return {"IPAM": {"Config": [{"Subnet": "127.0.0.0/8", "Gateway": gateway}]}, "Options": options}


@pytest.fixture
def as_root(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("os.geteuid", lambda: 0)
    monkeypatch.setattr(host_network, "has_nat_rules", lambda: False)


@pytest.mark.usefixtures("as_root")
def test_docker_network_is_local_only_if_its_bridge_address_is_on_this_host() -> None:
    assert parse_engine_network({}, bridge("127.0.0.1")) == EngineNetwork()
    assert parse_engine_network({}, bridge("192.0.2.1")) == host_network.NOT_LOCAL
    assert parse_engine_network({}, None).cause == parse_engine_network({}, []).cause == "Docker has no default bridge"
    rootless = {"SecurityOptions": ["name=seccomp,profile=default", "name=rootless"]}
    assert parse_engine_network(rootless, bridge("127.0.0.1")).cause == "Docker runs rootless"


@pytest.mark.usefixtures("as_root")
@pytest.mark.parametrize(
    ("pool", "is_on_this_host"),
    [
        ({"Subnet": "172.17.0.0/16"}, True),
        ({"Subnet": "172.17.0.0/16", "Gateway": ""}, True),
        ({"Subnet": "172.17.0.0/16", "IPRange": "172.17.0.0/24"}, True),
        ({"Subnet": "172.20.0.0/16", "IPRange": "172.20.8.0/24"}, True),
        ({"Subnet": "172.17.0.0/16", "Gateway": "172.17.0.9"}, False),
        ({"Subnet": "172.18.0.0/16"}, False),
        ({"Subnet": "fd00::/64"}, False),
        ({}, False),
    ],
)
def test_docker_bridge_without_a_reported_gateway_is_recognized_by_its_first_address(
    monkeypatch: pytest.MonkeyPatch, pool: dict[str, str], is_on_this_host: bool
) -> None:
    """dockerd omits the gateway until it has been restarted once."""
    monkeypatch.setattr(host_network, "is_local", {"172.17.0.1", "172.20.8.0"}.__contains__)
    assert isinstance(parse_engine_network({}, {"IPAM": {"Config": [pool]}}), EngineNetwork) is is_on_this_host


@pytest.mark.usefixtures("as_root")
def test_docker_publishes_all_ports_if_stackd_lacks_nftables_or_root(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(host_network, "has_nat_rules", lambda: True)
    monkeypatch.setattr(host_network, "has_nft", lambda: False)
    assert parse_engine_network({}, bridge("127.0.0.1")) == host_network.NO_NFTABLES
    monkeypatch.setattr(host_network, "has_nft", lambda: True)
    assert parse_engine_network({}, bridge("127.0.0.1")) == EngineNetwork(forwards=True)
    monkeypatch.setattr("os.geteuid", lambda: 1000)
    assert parse_engine_network({}, bridge("127.0.0.1")) == host_network.NOT_ROOT


@pytest.mark.usefixtures("as_root")
@pytest.mark.parametrize(("said", "expected"), [("0.0.0.0", ""), ("127.0.0.5", "127.0.0.5")])
def test_ports_shared_by_replicas_bind_to_dockers_default_host_address(said: str, expected: str) -> None:
    found = parse_engine_network({}, bridge("127.0.0.1", **{"com.docker.network.bridge.host_binding_ipv4": said}))
    assert found.default_ip == expected


def test_container_addresses_are_parsed_from_its_network_settings() -> None:
    networks = {"a": {"IPAddress": "10.1.0.2", "IPPrefixLen": 16, "Gateway": "10.1.0.1"}, "b": {"IPAddress": ""}}
    state = {
        "Status": "running",
        "Pid": 1,
        "ExitCode": 0,
        "OOMKilled": False,
        "Error": "",
        "FinishedAt": "0001-01-01T00:00:00Z",
    }
    inspected = {"Id": "c1", "State": state, "Config": {"Labels": {}}, "NetworkSettings": {"Networks": networks}}
    assert parse_container(inspected).addresses == (("10.1.0.2/16", "10.1.0.1"),)


def test_entrypoint_wrapper_is_unsupported_on_podman_and_with_selinux(tmp_path: Path) -> None:
    obstacle = host_network.start_gate_obstacle
    assert obstacle({"OSType": "linux"}, tmp_path) is None
    assert "Podman" in obstacle({"OSType": "linux", "BuildahVersion": "1.28.2"}, tmp_path).cause
    assert "SELinux" in obstacle({"OSType": "linux", "SecurityOptions": ["name=seccomp", "name=selinux"]}, tmp_path).cause


def test_connection_draining_waits_for_in_flight_connections_before_its_first_check(monkeypatch: pytest.MonkeyPatch) -> None:
    checks: list[float] = []

    async def scenario() -> None:
        def has_clients(_pid: int, _ports: Set[int]) -> bool:
            checks.append(time.monotonic() - began)
            return len(checks) < 3

        monkeypatch.setattr(shared_ports, "has_clients", has_clients)
        began = time.monotonic()
        await shared_ports.wait_drained(1, {80}, 5.0)

    asyncio.run(scenario())
    assert len(checks) == 3
    assert checks[0] >= IN_FLIGHT_SECONDS
