"""The Docker connection, images, networks and ports that all container tasks on this node share."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

from stackd.agent.executor.docker.adoption.adoption import Adoption
from stackd.agent.executor.docker.adoption.swarm_migration import SwarmMigration
from stackd.agent.executor.docker.confinement import CgroupLimits
from stackd.agent.executor.docker.engine.engine import DockerEngine
from stackd.agent.executor.docker.engine.events import ContainerWatch
from stackd.agent.executor.docker.handovers import Handovers
from stackd.agent.executor.docker.images import DockerImages
from stackd.agent.executor.docker.log_limits import EngineLogDefaults
from stackd.agent.executor.docker.network.bridges import BridgeNetworks
from stackd.agent.executor.docker.network.overlay import ContainerNetworks
from stackd.agent.executor.docker.network.shared_ports import SharedPorts
from stackd.agent.executor.docker.secret_files import ContainerFiles
from stackd.engine.state.values import NodeDescription


@dataclass(frozen=True, slots=True)
class DockerHost:
    """The Docker connection, images, networks and ports that all container tasks on this node share. `describe` returns the
    latest node description; `hidden` is the daemon's data directory.
    """

    engine: DockerEngine
    watch: ContainerWatch
    limits: CgroupLimits
    files: ContainerFiles
    images: DockerImages
    log_defaults: EngineLogDefaults
    networks: BridgeNetworks
    adoption: Adoption
    ports: SharedPorts
    migration: SwarmMigration
    container_networks: ContainerNetworks
    data_id: str
    describe: Callable[[], NodeDescription]
    hidden: Path
    handovers: Handovers
    kept: set[str] = field(default_factory=set)
    """The IDs of the containers that are set aside. They still have the labels of the tasks that created them."""
