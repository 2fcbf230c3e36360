"""Whether an engine's containers are on this host's own network, and what it does with published ports there."""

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
class Home:
    """`default_ip` is the address on which the engine
    publishes ports that name none, "" for all. `forwards`: rules of the kernel lead to containers. `runs_ours`: containers can
    begin with a program of ours."""

    default_ip: str = ""
    forwards: bool = False
    runs_ours: bool = False


def home_of(info: Mapping[str, Any], bridge: object) -> Home | None:
    """Read the answers of `GET /info` and `GET /networks/bridge`; None if the engine has to publish all ports: containers can't
    be reached by their addresses (it is on another machine, in a network namespace, or has no bridge), or it leads clients to
    them under their own address, and we can't."""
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
    return Home(default_ip="" if default_ip in ANY_ADDRESS else default_ip, forwards=forwards)


def _gateway_of(pool: Mapping[str, str]) -> str:
    """Return the bridge's own address in an IPv4 pool, or "" if the pool is empty.

    dockerd reports `Gateway` only if it was configured, or if the bridge existed when dockerd started. After its first start
    the field is missing, and the bridge has the first usable address of the pool.
    """
    if pool.get("Gateway") or not pool.get("Subnet"):
        return pool.get("Gateway", "")
    subnet = IPv4Network(pool["Subnet"], strict=False)
    allocatable = IPv4Network(pool.get("IPRange") or subnet, strict=False)
    return str(max(subnet.network_address + 1, allocatable.network_address))


def runs_ours(info: Mapping[str, Any], place: Path) -> bool:
    """Whether containers may run a program that lies in a directory of ours, if the engine sees that. SELinux wouldn't let
    them."""
    confined = any("selinux" in option for option in info.get("SecurityOptions") or ())
    is_docker = info.get("OSType") == "linux" and "BuildahVersion" not in info  # Podman keeps a container's files elsewhere
    return is_docker and not confined and not os.statvfs(place).f_flag & os.ST_NOEXEC


def why_not_ours(home: Home | None) -> str:
    """Why containers are on networks of the engine, for people; "" if they are on ours."""
    if os.geteuid() != 0:
        return "others take root"
    if home is None:
        return "it isn't in this host's own network, or nftables are missing"
    if not home.runs_ours:
        return "containers can't begin with a program of stackd's (Podman, SELinux, or a data directory out of its sight)"
    return ""


def _has_rules() -> bool:
    """Whether the engine has rules of its own for published ports: through iptables, or in tables of nftables."""
    return _succeeds("iptables", "-w", "-t", "nat", "-S", "DOCKER") or _succeeds("nft", "list", "table", "ip", "docker-bridges")


def _succeeds(program: str, *arguments: str) -> bool:
    command = shutil.which(program) or shutil.which(program, path="/usr/sbin:/sbin")
    return command is not None and subprocess.run([command, *arguments], capture_output=True, check=False).returncode == 0
