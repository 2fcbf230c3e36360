"""Advanced container and network settings in Docker requests, and settings that a Docker version doesn't support."""

from __future__ import annotations

from typing import Any

import pytest

from stackd.agent.executor.base import TaskContext
from stackd.agent.executor.docker.engine.container_config import NetworkEndpoint, check_supported, create_body
from stackd.agent.executor.docker.network.bridges import endpoints_of, network_body
from stackd.base.errors import TaskFault
from stackd.base.time import MINUTE, SECOND
from stackd.spec.stack import (
    CredentialSpec,
    Device,
    Healthcheck,
    LogDriver,
    Mount,
    MountType,
    NetworkAttachment,
    NetworkSpec,
    Pool,
    Port,
    Ulimit,
)
from tests.support.builders.docker import a_context

OLD, NEW = (1, 41), (1, 50)


def host_config(**settings: Any) -> dict[str, Any]:
    config: dict[str, Any] = create_body(a_context(**settings), "data1", ())["HostConfig"]
    return config


def refusal(api: tuple[int, int] = OLD, system: str = "linux", **settings: Any) -> str:
    with pytest.raises(TaskFault) as fault:
        check_supported(a_context(**settings).spec, api, system)
    assert fault.value.code == "agent.docker.unsupported"
    return fault.value.message


def test_privileges_and_limits_map_to_docker_host_config_fields() -> None:
    config = host_config(
        read_only=True,
        privileged=True,
        init=False,
        groups=("docker",),
        cap_add=("CAP_NET_ADMIN",),
        cap_drop=("ALL",),
        devices=(Device(source="/dev/a", target="/dev/b", permissions="r"),),
        sysctls=(("net.core.somaxconn", "9"),),
        ulimits=(Ulimit(name="nofile", soft=1, hard=-1),),
        shm_size_bytes=5,
        oom_score_adj=-3,
        security_options=("seccomp=unconfined",),
        runtime="runsc",
        isolation="default",
        hosts=("10.0.0.1 db", "fe80::1 six"),
        dns_servers=("10.0.0.2",),
        dns_search=("example.org",),
        dns_options=("ndots:2",),
        task={"log": LogDriver(name="syslog", options=(("tag", "x"),))},
    )
    assert {key: config[key] for key in config.keys() - {"NetworkMode", "RestartPolicy", "Mounts", "PortBindings"}} == {
        "ReadonlyRootfs": True,
        "Privileged": True,
        "Init": False,
        "GroupAdd": ["docker"],
        "CapAdd": ["CAP_NET_ADMIN"],
        "CapDrop": ["ALL"],
        "Devices": [{"PathOnHost": "/dev/a", "PathInContainer": "/dev/b", "CgroupPermissions": "r"}],
        "Sysctls": {"net.core.somaxconn": "9"},
        "Ulimits": [{"Name": "nofile", "Soft": 1, "Hard": -1}],
        "ShmSize": 5,
        "OomScoreAdj": -3,
        "SecurityOpt": ["seccomp=unconfined"],
        "Runtime": "runsc",
        "Isolation": "default",
        "ExtraHosts": ["db:10.0.0.1", "six:fe80::1"],
        "Dns": ["10.0.0.2"],
        "DnsSearch": ["example.org"],
        "DnsOptions": ["ndots:2"],
        "LogConfig": {"Type": "syslog", "Config": {"tag": "x"}},
    }


def test_tty_and_stdin_open_map_to_docker_config_fields() -> None:
    body = create_body(a_context(tty=True, stdin_open=True), "data1", ())
    assert (body["Tty"], body["OpenStdin"]) == (True, True)


def test_bind_mount_with_create_host_path_uses_the_legacy_binds_format() -> None:
    made = Mount(type=MountType.BIND, source="/a", target="/b", read_only=True, propagation="rslave", create_host_path=True)
    config = host_config(mounts=(made, Mount(type=MountType.BIND, source="/c", target="/d", propagation="shared")))
    assert config["Binds"] == ["/a:/b:ro,rslave"]
    assert [mount["BindOptions"] for mount in config["Mounts"]] == [{"Propagation": "shared"}]


def test_windows_credential_spec_becomes_a_docker_security_option() -> None:
    assert host_config(credentials=CredentialSpec(file="c.json"))["SecurityOpt"] == ["credentialspec=file://c.json"]
    assert host_config(credentials=CredentialSpec(registry="r"))["SecurityOpt"] == ["credentialspec=registry://r"]


@pytest.mark.parametrize(
    ("settings", "since"),
    [
        ({"mounts": (Mount(type=MountType.VOLUME, source="v", target="/v", subpath="a"),)}, "1.45"),
        ({"mounts": (Mount(type=MountType.IMAGE, source="i", target="/v"),)}, "1.48"),
    ],
)
def test_setting_that_needs_a_newer_docker_api_is_rejected_with_the_version(settings: dict[str, Any], since: str) -> None:
    assert refusal(**settings).endswith(f"needs Docker API {since}, but this node has 1.41")
    check_supported(a_context(**settings).spec, NEW, "linux")


def test_settings_that_no_docker_version_supports_are_rejected() -> None:
    assert "swarm mode only" in refusal(mounts=(Mount(type=MountType.CLUSTER, source="x", target="/x"),))
    assert "subpath" in refusal(NEW, mounts=(Mount(type=MountType.BIND, source="/x", target="/x", subpath="a"),))
    assert "colon" in refusal(mounts=(Mount(type=MountType.BIND, source="/a:b", target="/x", create_host_path=True),))
    assert "Windows" in refusal(credentials=CredentialSpec(file="c"))
    assert "Windows" in refusal(system="windows", credentials=CredentialSpec(config="c"))
    check_supported(a_context(credentials=CredentialSpec(file="c")).spec, NEW, "windows")


def test_port_mapping_is_rejected_in_the_host_network() -> None:
    with pytest.raises(TaskFault, match="cannot map port 81:80"):
        check_supported(on("host", ports=(Port(target=80, published=81),)).spec, NEW, "linux")
    check_supported(on("host", ports=(Port(target=80, published=80),)).spec, NEW, "linux")


def on(*names: str, ports: tuple[Port, ...] = (), known: tuple[NetworkSpec, ...] = ()) -> TaskContext:
    attachments = tuple(NetworkAttachment(network=name, aliases=("web",)) for name in names)
    context = a_context(task={"networks": attachments, "ports": ports})
    return TaskContext(context.assignment, context.spec, {}, {spec.name: spec for spec in known})


def engine_name(network: str) -> str:
    return f"x-{network}"


def test_docker_endpoint_has_the_service_name_aliases_and_tasks_prefixed_names() -> None:
    (network,) = endpoints_of(on("front"), engine_name)
    assert network.aliases == ("web", "shop_web", "tasks.web", "tasks.shop_web")
    body = create_body(on("front"), "data1", (), (network,))
    assert body["HostConfig"]["NetworkMode"] == "x-front"
    assert body["NetworkingConfig"]["EndpointsConfig"]["x-front"] == {"Aliases": list(network.aliases)}
    assert body["Labels"]["stackd.networks"] == "front"


def test_predefined_docker_networks_have_no_aliases_and_set_the_network_mode() -> None:
    assert [one.name for one in endpoints_of(on("front", "host"), lambda name: name)] == ["host", "front"]
    assert endpoints_of(on("none"), lambda name: name) == (NetworkEndpoint("none"),)


def test_task_with_ports_and_only_internal_networks_also_joins_the_default_bridge() -> None:
    internal = NetworkSpec(name="back", internal=True)
    names = [one.name for one in endpoints_of(on("back", ports=(Port(target=80),), known=(internal,)), engine_name)]
    assert names == ["bridge", "x-back"]
    assert len(endpoints_of(on("back", known=(internal,)), engine_name)) == 1


def test_static_addresses_map_to_dockers_ipv4_and_ipv6_fields() -> None:
    endpoint = NetworkEndpoint("front", addresses=("10.0.0.9", "fd00::9")).endpoint
    assert endpoint == {"IPAMConfig": {"IPv4Address": "10.0.0.9", "IPv6Address": "fd00::9"}}


def test_overlay_network_becomes_a_docker_bridge_without_overlay_options() -> None:
    spec = NetworkSpec(
        name="front",
        driver_options=(
            ("com.docker.network.driver.mtu", "9"),
            ("com.docker.network.driver.overlay.x", "1"),
            ("encrypted", ""),
        ),
        pools=(Pool(subnet="10.0.0.0/24"),),
        labels=(("team", "shop"), ("stackd.network", "other")),
    )
    body = network_body(spec, "data1", engine_name)
    assert (body["Name"], body["Driver"], body["Options"]) == ("x-front", "bridge", {"com.docker.network.driver.mtu": "9"})
    assert body["IPAM"] == {"Driver": "default", "Config": [{"Subnet": "10.0.0.0/24"}]}
    assert body["Labels"] == {"team": "shop", "stackd.network": "front", "stackd.data": "data1"}


def test_macvlan_network_passes_its_driver_options_to_docker_unchanged() -> None:
    body = network_body(NetworkSpec(name="lan", driver="macvlan", driver_options=(("parent", "eth0"),)), "d", engine_name)
    assert (body["Driver"], body["Options"]) == ("macvlan", {"parent": "eth0"})


def test_ipam_driver_of_a_network_gets_its_options() -> None:
    body = network_body(NetworkSpec(name="lan", ipam_driver="dhcp", ipam_options=(("lease", "1h"),)), "d", engine_name)
    assert body["IPAM"] == {"Driver": "dhcp", "Config": [], "Options": {"lease": "1h"}}


def test_ipv6_network_without_a_subnet_gets_a_deterministic_unique_local_subnet() -> None:
    first, again, other = (
        network_body(NetworkSpec(name=name, ipv6=True), "d", engine_name)["IPAM"]["Config"] for name in ("a", "a", "b")
    )
    assert first == again != other
    assert first[0]["Subnet"].startswith("fd")
    given = NetworkSpec(name="a", ipv6=True, pools=(Pool(subnet="fd00::/64"),))
    assert network_body(given, "d", engine_name)["IPAM"]["Config"] == [{"Subnet": "fd00::/64"}]


@pytest.mark.parametrize(
    ("interval", "start_interval", "labels", "expected"),
    [(0, 1, (), 5), (10, 1, (), 5), (2, 1, (), 2), (30, 8, (), 8), (10, 1, (("traefik.enable", "true"),), 1)],
)
def test_quick_start_checks_are_left_to_stackd_unless_a_proxy_waits_for_docker(interval, start_interval, labels, expected):
    timing = {"interval_ns": interval * SECOND, "start_interval_ns": start_interval * SECOND, "start_period_ns": MINUTE}
    context = a_context(healthcheck=Healthcheck(test=("CMD", "true"), **timing), labels=labels)
    assert create_body(context, "data1", ())["Healthcheck"]["StartInterval"] == expected * SECOND
