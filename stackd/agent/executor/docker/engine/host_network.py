"""Detects whether the Docker Engine shares this host's network namespace, and how it publishes ports."""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Mapping
from dataclasses import dataclass
from ipaddress import IPv4Network
from pathlib import Path
from typing import Any

from stackd.net.kernel.conntrack import is_local
from stackd.net.kernel.nftables import open_nft
from stackd.net.ports.rules import ANY_ADDRESS

_BINDING = "com.docker.network.bridge.host_binding_ipv4"


@dataclass(frozen=True, slots=True)
class EngineNetwork:
    """The network settings of a Docker Engine that shares this host's network namespace.

    `default_ip` is its default address for published ports ("" for all). `forwards` is True if it forwards ports with kernel
    NAT rules. `supports_start_gate` is True if its containers can run stackd's entrypoint wrapper, which delays a program until
    its networks are ready.
    """

    default_ip: str = ""
    forwards: bool = False
    supports_start_gate: bool = False


def parse_engine_network(info: Mapping[str, Any], bridge: object) -> EngineNetwork | None:
    """Parse the responses of `GET /info` and `GET /networks/bridge`. Return None if Docker has to publish all ports itself.

    That is the case if container addresses are unreachable (Docker is remote, in another network namespace, or has no bridge),
    or if Docker preserves client addresses with NAT rules and stackd can't.
    """
    if not isinstance(bridge, dict) or any("rootless" in option for option in info.get("SecurityOptions") or ()):
        return None
    pools = (bridge.get("IPAM") or {}).get("Config") or ()
    gateways = [_gateway_of(pool) for pool in pools if ":" not in pool.get("Subnet", "")]
    if not any(gateway and is_local(gateway) for gateway in gateways):
        return None
    default_ip = (bridge.get("Options") or {}).get(_BINDING, "")
    if os.geteuid() != 0:
        return None
    forwards = _has_rules()
    if forwards and open_nft() is None:
        return None
    return EngineNetwork(default_ip="" if default_ip in ANY_ADDRESS else default_ip, forwards=forwards)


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


def supports_start_gate(info: Mapping[str, Any], data_dir: Path) -> bool:
    """Return True if containers may execute stackd's entrypoint wrapper from a bind mount of `data_dir`. This rules out Podman,
    SELinux and a `noexec` file system. `info` is Docker's `GET /info` response.
    """
    confined = any("selinux" in option for option in info.get("SecurityOptions") or ())
    is_docker = info.get("OSType") == "linux" and "BuildahVersion" not in info  # Podman stores container files elsewhere
    return is_docker and not confined and not os.statvfs(data_dir).f_flag & os.ST_NOEXEC


def explain_unsupported(network: EngineNetwork | None) -> str:
    """Return a user-facing reason why containers must use Docker's networks, or "" if they can use stackd's."""
    if os.geteuid() != 0:
        return "stackd's own networks require root"
    if network is None:
        return "Docker is not in this host's network namespace, or nftables is missing"
    if not network.supports_start_gate:
        return "containers cannot run stackd's start gate (Podman, SELinux, or Docker cannot see the data directory)"
    return ""


def _has_rules() -> bool:
    """Return True if Docker manages iptables or nftables rules for published ports."""
    return _succeeds("iptables", "-w", "-t", "nat", "-S", "DOCKER") or _succeeds("nft", "list", "table", "ip", "docker-bridges")


def _succeeds(program: str, *arguments: str) -> bool:
    command = shutil.which(program) or shutil.which(program, path="/usr/sbin:/sbin")
    return command is not None and subprocess.run([command, *arguments], capture_output=True, check=False).returncode == 0
