"""The information that `stackd doctor` collects about a host, which the `checks` module evaluates."""

from __future__ import annotations

import enum
from dataclasses import dataclass

from stackd.net.constants import DEFAULT_VXLAN_PORT
from stackd.net.firewall.commands import Firewall


class DockerState(enum.Enum):
    """The result of trying to reach the Docker Engine as the current user. It is UNASKED if the node is configured to run tasks
    without Docker.
    """

    UNASKED = "unasked"
    NONE = "none"
    DENIED = "denied"
    SILENT = "silent"
    ANSWERS = "answers"


class PortMode(enum.Enum):
    """The way that published ports reach tasks run without Docker: through nftables rules, through a userspace proxy, or
    directly because tasks use the host's network.
    """

    RULES = "rules"
    RELAY = "relay"
    DIRECT = "direct"


@dataclass(frozen=True, slots=True)
class DiskCapacity:
    """The free and total bytes or inodes of a filesystem. The total, `whole`, is 0 if the filesystem doesn't track it."""

    free: int
    whole: int


@dataclass(frozen=True, slots=True)
class RequiredPort:
    """A port that a service publishes or, if `service` is "", a port that stackd itself needs for `use`."""

    number: int
    protocol: str
    service: str
    use: str = ""


@dataclass(frozen=True, slots=True)
class PortConflict:
    """A required port that another process is using. `holder` is "" if that process is unknown."""

    port: RequiredPort
    holder: str = ""


@dataclass(frozen=True, slots=True)
class OldMonitor:
    """A task whose monitor runs code from before an update."""

    task: str
    service: str


@dataclass(frozen=True, slots=True, kw_only=True)
class MirrorFacts:
    """The host's support for mirrored volumes, as in `MirrorSupport`. `left_over` are the copies that belong to no cluster."""

    obstacle: str = ""
    hint: str = ""
    kernel_without_drbd: str = ""
    has_copies: bool = False
    left_over: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class HostFacts:
    """The information that `stackd doctor` collects about a host, as seen by the current user. Unknown values are None.

    - `executor`: how the node runs tasks (docker or process), or "" if there is no node yet.
    - `confined`: root can't create namespaces, as in most containers.
    - `isolation`: why tasks can't have their own network, or "" if they can.
    - `images_error`: why tasks run without Docker can't use images.
    - `apparmor_obstacle`: why those tasks get no AppArmor profile, although the kernel has AppArmor.
    - `port_reason`: why the port forwarding mode was chosen.
    - `cgroup_version`: 0 if no cgroup is writable. `unlimited` lists the limits that the executor can't enforce, or is None if
      Docker didn't tell.
    - `open_files`, `processes`: the hard limits, or -1 for unlimited.
    - `ports_checked`: the number of ports checked.
    - `interfaces`: the number of network interfaces that tasks should have. `network_faults` lists their faults.
    - `engine_networks`: why containers use Docker's networks, or "" if they use stackd's. `engine_networks_fix` is the remedy.
    - `manager_port`: the first of the three TCP ports on which the node listens as a manager.
    - `vxlan_port`: the UDP port of the cluster's overlay networks and routing mesh.
    - `has_ipv4`, `has_ipv6`: the host has a default route of that IP version.
    """

    root: bool
    system: str = "Linux"
    is_debian: bool = True
    kernel: str = ""
    executor: str = ""
    engine: DockerState = DockerState.NONE
    engine_address: str = ""
    engine_version: str = ""
    engine_error: str = ""
    confined: bool = False
    isolation: str = ""
    images_error: str = ""
    apparmor_obstacle: str = ""
    port_mode: PortMode = PortMode.RULES
    port_reason: str = ""
    has_nftables: bool = True
    cgroup_version: int = 2
    unlimited: tuple[str, ...] | None = ()
    clock_synchronized: bool | None = True
    data_dir: str = "/var/lib/stackd"
    writable: bool = True
    disk_bytes: DiskCapacity = DiskCapacity(0, 0)
    inodes: DiskCapacity = DiskCapacity(0, 0)
    open_files: int = -1
    processes: int = -1
    git: str = ""
    haproxy: str = ""
    haproxy_version: tuple[int, ...] = ()
    haproxy_has_lua: bool = True
    has_idle_haproxy: bool = False
    old_monitors: tuple[OldMonitor, ...] = ()
    ports_checked: int = 0
    taken_ports: tuple[PortConflict, ...] = ()
    interfaces: int = 0
    network_faults: tuple[str, ...] = ()
    engine_networks: str = ""
    engine_networks_fix: str = ""
    firewall: Firewall | None = None
    manager_port: int = 2377
    vxlan_port: int = DEFAULT_VXLAN_PORT
    has_ipv4: bool = True
    has_ipv6: bool = False
    version: str = ""
    daemon_version: str = ""
    mirrors: MirrorFacts | None = None

    @property
    def uses_docker(self) -> bool:
        """Return True if tasks run, or would run, as Docker containers."""
        return self.executor == "docker" or (not self.executor and self.engine is DockerState.ANSWERS)
