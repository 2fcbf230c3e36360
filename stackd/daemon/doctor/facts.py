"""What was found on a host: values without a judgement."""

from __future__ import annotations

import enum
from dataclasses import dataclass


class Engine(enum.Enum):
    """How Docker's engine is, seen by whoever asks. Nobody looks for one where processes were asked for."""

    UNASKED = "unasked"
    NONE = "none"
    DENIED = "denied"
    SILENT = "silent"
    ANSWERS = "answers"


class PortWay(enum.Enum):
    """Which way published ports take to process tasks."""

    RULES = "rules"
    RELAY = "relay"
    DIRECT = "direct"


@dataclass(frozen=True, slots=True)
class Room:
    """What a file system has left of what it has; `whole` is 0 where it doesn't count."""

    free: int
    whole: int


@dataclass(frozen=True, slots=True)
class WantedPort:
    """A port that a service publishes; or, where `service` is "", one that stackd itself has for `use`."""

    number: int
    protocol: str
    service: str
    use: str = ""


@dataclass(frozen=True, slots=True)
class TakenPort:
    """A port that somebody else has; `holder` is "" if it can't be told who."""

    port: WantedPort
    holder: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class HostFacts:
    """One host, as the user sees it who asks. Where something can't be told it is None.

    `executor` is what the node runs tasks with, "" while there is no node. `confined`: root that may make no namespaces, as
    in most containers. `isolation` says why tasks can't have a network of their own, "" if they can; `images_trouble` why
    process tasks can't run images, `port_reason` why ports go the way they go. `groups` is the version of control groups (0:
    none to write to), `unlimited` names what they can't limit. `open_files` and `processes` are the hard limits, -1 for none.
    `ports_seen` counts those that were looked at, `interfaces` those that tasks are to have on networks, and `network_faults`
    says what they lack. `engine_networks` says why containers are on networks of the engine, "" if they are on stackd's."""

    root: bool
    system: str = "Linux"
    is_debian: bool = True
    kernel: str = ""
    executor: str = ""
    engine: Engine = Engine.NONE
    engine_address: str = ""
    engine_version: str = ""
    engine_error: str = ""
    confined: bool = False
    isolation: str = ""
    images_trouble: str = ""
    port_way: PortWay = PortWay.RULES
    port_reason: str = ""
    has_nftables: bool = True
    groups: int = 2
    unlimited: tuple[str, ...] = ()
    clock_synchronized: bool | None = True
    data_dir: str = "/var/lib/stackd"
    writable: bool = True
    disk_bytes: Room = Room(0, 0)
    inodes: Room = Room(0, 0)
    open_files: int = -1
    processes: int = -1
    git: str = ""
    haproxy: str = ""
    ports_seen: int = 0
    taken_ports: tuple[TakenPort, ...] = ()
    interfaces: int = 0
    network_faults: tuple[str, ...] = ()
    engine_networks: str = ""
    version: str = ""
    daemon_version: str = ""

    @property
    def uses_docker(self) -> bool:
        """Whether tasks run, or would run, as containers."""
        return self.executor == "docker" or (not self.executor and self.engine is Engine.ANSWERS)
