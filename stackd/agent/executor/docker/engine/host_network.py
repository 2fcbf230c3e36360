"""Detects whether the Docker Engine shares this host's network namespace, and how it publishes ports."""

from __future__ import annotations

import os
from collections.abc import Mapping
from dataclasses import dataclass
from ipaddress import IPv4Network
from pathlib import Path
from typing import Any

from stackd.engine.state.nodes.features import DOCKER_CANNOT_MOUNT
from stackd.engine.state.values import NodeWarning
from stackd.net.firewall.iptables import legacy_versions
from stackd.net.kernel.conntrack import is_local
from stackd.net.kernel.nftables import has_nft
from stackd.net.kernel.programs import find_program, run_program
from stackd.net.ports.rules import ANY_ADDRESS

_BINDING = "com.docker.network.bridge.host_binding_ipv4"
_MASQUERADE = "com.docker.network.bridge.enable_ip_masquerade"


@dataclass(frozen=True, slots=True)
class EngineNetwork:
    """The network settings of a Docker Engine that shares this host's network namespace.

    `default_ip` is its default address for published ports ("" for all). `forwards` is True if it forwards ports with kernel
    NAT rules. `supports_start_gate` is True if its containers can run stackd's entrypoint wrapper, which delays a program until
    its networks are ready. `masquerades` is True if it is set to give containers outbound NAT.
    """

    default_ip: str = ""
    forwards: bool = False
    supports_start_gate: bool = False
    masquerades: bool = False


@dataclass(frozen=True, slots=True)
class Obstacle:
    """A reason why containers must use Docker's networks instead of stackd's, with a hint on how to fix it."""

    cause: str
    hint: str


NOT_LOCAL = Obstacle(
    "the Docker Engine is on another machine or in another network namespace", "run stackd on the same host as Docker"
)
NOT_ROOT = Obstacle("stackd does not run as root", "run stackd as root")
NO_NFTABLES = Obstacle("neither libnftables nor the nft command is installed", "install nftables (`apt-get install nftables`)")
NO_MOUNT = Obstacle(DOCKER_CANNOT_MOUNT, "choose a --data-dir that dockerd can see, or a Docker that isn't from the snap")


def docker_networks_warning(obstacle: Obstacle) -> NodeWarning:
    """Return the warning of a node whose containers use Docker's networks."""
    effect = "its containers use Docker's networks, without virtual IPs or networks between nodes"
    return NodeWarning(code="net.mode.docker_networks", effect=effect, cause=obstacle.cause, hint=obstacle.hint)


def parse_engine_network(info: Mapping[str, Any], bridge: object) -> EngineNetwork | Obstacle:
    """Parse the responses of `GET /info` and `GET /networks/bridge`. If Docker has to publish all ports itself, return the
    reason instead of its network settings.

    That is the case if container addresses are unreachable (Docker is remote, in another network namespace, or has no bridge),
    or if Docker preserves client addresses with NAT rules and stackd can't.
    """
    if any("rootless" in option for option in info.get("SecurityOptions") or ()):
        return Obstacle("Docker runs rootless", "use a Docker Engine that runs as root")
    if not isinstance(bridge, dict):
        return Obstacle("Docker has no default bridge", "remove `bridge: none` from Docker's settings and restart it")
    pools = (bridge.get("IPAM") or {}).get("Config") or ()
    gateways = [_gateway_of(pool) for pool in pools if ":" not in pool.get("Subnet", "")]
    if not any(gateway and is_local(gateway) for gateway in gateways):
        return NOT_LOCAL
    if os.geteuid() != 0:
        return NOT_ROOT
    forwards = bool(has_nat_rules())
    if forwards and not has_nft():
        return NO_NFTABLES
    options = bridge.get("Options") or {}
    default_ip = "" if options.get(_BINDING, "") in ANY_ADDRESS else options[_BINDING]
    return EngineNetwork(default_ip=default_ip, forwards=forwards, masquerades=options.get(_MASQUERADE) == "true")


def _gateway_of(pool: Mapping[str, str]) -> str:
    """Return the Docker bridge's own address in an IPv4 address pool (an `IPAM.Config` item), or "" if the pool is empty.

    dockerd reports `Gateway` only if it was configured, or if the bridge existed when dockerd started. After its first start
    the field is missing, and the bridge has the first usable address of the pool.
    """
    if pool.get("Gateway") or not pool.get("Subnet"):
        return pool.get("Gateway", "")
    subnet = IPv4Network(pool["Subnet"], strict=False)
    allocatable = IPv4Network(pool.get("IPRange") or subnet, strict=False)
    return str(max(subnet.network_address + 1, allocatable.network_address))


def start_gate_obstacle(info: Mapping[str, Any], data_dir: Path) -> Obstacle | None:
    """Return the reason why containers may not execute stackd's entrypoint wrapper from a bind mount of `data_dir`, if there is
    one. `info` is Docker's `GET /info` response.
    """
    if info.get("OSType") != "linux" or "BuildahVersion" in info:  # Podman stores container files elsewhere
        return Obstacle("the engine is Podman, or does not run Linux containers", "use Docker Engine for Linux")
    if any("selinux" in option for option in info.get("SecurityOptions") or ()):
        return Obstacle("SELinux blocks stackd's entrypoint wrapper in containers", "turn off Docker's `selinux-enabled`")
    if os.statvfs(data_dir).f_flag & os.ST_NOEXEC:
        return Obstacle("stackd's data directory is mounted noexec", "remount without noexec, or choose another --data-dir")
    return None


def has_nat_rules() -> bool | None:
    """Return True if Docker has its iptables or nftables rules for NAT, or None if no installed program can tell."""
    if find_program("iptables") is None and find_program("nft") is None:
        return None
    listings = [("iptables", "-w", "-t", "nat", "-S", "DOCKER"), ("nft", "list", "table", "ip", "docker-bridges")]
    if legacy_versions():
        listings.append(("iptables-legacy", *listings[0][1:]))
    return any(_succeeds(*command) for command in (*listings, ("nft", "list", "chain", "ip", "nat", "DOCKER")))


def _succeeds(program: str, *arguments: str) -> bool:
    try:
        run_program(program, *arguments)
    except OSError:
        return False
    return True
