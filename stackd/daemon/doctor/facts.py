"""The information that `stackd doctor` collects about a host, which the `checks` module evaluates."""

from __future__ import annotations

import enum
from dataclasses import dataclass


class DockerState(enum.Enum):
    """The state of the Docker Engine for the current user. It is UNASKED if the process executor was selected."""

    UNASKED = "unasked"
    NONE = "none"
    DENIED = "denied"
    SILENT = "silent"
    ANSWERS = "answers"


class PortMode(enum.Enum):
    """The mechanism that forwards published ports to process tasks."""

    RULES = "rules"
    RELAY = "relay"
    DIRECT = "direct"


@dataclass(frozen=True, slots=True)
class DiskCapacity:
    """The free and total amount of a filesystem resource. `whole` is 0 if the filesystem doesn't track it."""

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


@dataclass(frozen=True, slots=True, kw_only=True)
class HostFacts:
    """Facts about a host, as seen by the current user. Unknown values are None.

    - `executor`: the node's executor, or "" if there is no node yet.
    - `confined`: root can't create namespaces, as in most containers.
    - `isolation`: why tasks can't have their own network, or "" if they can.
    - `images_error`: why process tasks can't run images.
    - `port_reason`: why the port forwarding mode was chosen.
    - `groups`: the cgroup version, or 0 if none is writable. `unlimited` lists the resources that it can't limit.
    - `open_files`, `processes`: the hard limits, or -1 for unlimited.
    - `ports_checked`: the number of ports checked.
    - `interfaces`: the number of network interfaces that tasks should have. `network_faults` lists their faults.
    - `engine_networks`: why containers use Docker's networks, or "" if they use stackd's.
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
    port_mode: PortMode = PortMode.RULES
    port_reason: str = ""
    has_nftables: bool = True
    cgroup_version: int = 2
    unlimited: tuple[str, ...] = ()
    clock_synchronized: bool | None = True
    data_dir: str = "/var/lib/stackd"
    writable: bool = True
    disk_bytes: DiskCapacity = DiskCapacity(0, 0)
    inodes: DiskCapacity = DiskCapacity(0, 0)
    open_files: int = -1
    processes: int = -1
    git: str = ""
    haproxy: str = ""
    ports_checked: int = 0
    taken_ports: tuple[PortConflict, ...] = ()
    interfaces: int = 0
    network_faults: tuple[str, ...] = ()
    engine_networks: str = ""
    version: str = ""
    daemon_version: str = ""

    @property
    def uses_docker(self) -> bool:
        """Return True if tasks run, or would run, as Docker containers."""
        return self.executor == "docker" or (not self.executor and self.engine is DockerState.ANSWERS)
