"""The cluster that a launch deploys to, which may not exist yet."""

from __future__ import annotations

import socket
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

import click

from stackd.api.cluster import CLUSTER_INFO
from stackd.api.control.backups import BACKUP_TARGETS
from stackd.api.control.service import NODES, STACKS, WHO
from stackd.api.control.sources import SOURCES
from stackd.api.control.volumes import VOLUMES
from stackd.api.rpc.method import Empty
from stackd.api.transport.remote_channel import connect_unix
from stackd.api.transport.ssh_tunnel import tunnel_to
from stackd.api.views import FileKeyView, NodeView, SourceView, StackView, VolumeView
from stackd.base.errors import Refused, StackdError
from stackd.cli.commands.objects.environment_keys import public_keys
from stackd.cli.core.invocation import Invocation
from stackd.cli.servers.contexts import add_context, manager_hosts, select_context
from stackd.cli.servers.server import MANAGER, Purpose, Server
from stackd.engine.state.host_policy import DATA_FOLDERS
from stackd.engine.state.model import ENTRY_LABEL
from stackd.engine.state.routes.lookups import entry_ports
from stackd.util.ssh import bracketed, has_jump_host, read_settings

LAUNCH = Purpose(command="stackd launch", code="launch.server", parameter="--server", by_hand="a context instead of --server")


@dataclass(frozen=True, slots=True)
class ClusterFacts:
    """The state of a cluster. The defaults describe one that is yet to be created."""

    id: str = ""
    acme_email: str = ""
    allowed: Sequence[str] = DATA_FOLDERS
    nodes: Sequence[NodeView] = ()
    sources: Sequence[SourceView] = ()
    stacks: Sequence[StackView] = ()
    volumes: Sequence[VolumeView] = ()
    keys: Mapping[str, Sequence[FileKeyView]] = field(default_factory=dict)
    backup_targets: Mapping[str, str] = field(default_factory=dict)
    """Their locations, by name."""

    @property
    def entry_nodes(self) -> list[NodeView]:
        return [node for node in self.nodes if entry_ports(node.labels.get(ENTRY_LABEL, ""))]

    @property
    def main_node(self) -> NodeView:
        """Return the node that is to build, and to take the visitors unless another does."""
        return max(self.nodes, key=lambda node: (node.state == "ready", "docker" in node.executors, node.self_))


class Target:
    """The current cluster, or that of `server`. `facts` are empty until it is connected."""

    def __init__(self, invocation: Invocation, server: Server | None) -> None:
        self.invocation = invocation
        self.server = server
        self.state = MANAGER
        self.facts = ClusterFacts()
        self.has_docker = False
        """The Docker of `server` has answered. A dry run also goes on without one."""

    @property
    def is_connected(self) -> bool:
        return bool(self.facts.id)

    def connect(self) -> None:
        """Read the cluster's facts, if this computer already has access to it."""
        if self.server is None:
            self.refresh()
            return
        self.state, cluster = self.server.node_state()
        if self.state == MANAGER and select_context(self.invocation, self.server, cluster):
            self.refresh()

    def add_context(self) -> None:
        """Get an admin's credentials from the server, store them, and connect."""
        assert self.server is not None
        add_context(self.invocation, self.server)
        self.refresh()

    def refresh(self) -> None:
        with self.invocation.daemon() as daemon:
            if (role := daemon.call(WHO, Empty()).role) != "admin":
                hint = "use an admin's context, or pass --server USER@HOST"
                raise Refused("launch.server", f"cannot launch as a {role}: only an admin can add a source", hint=hint)
            cluster = daemon.call(CLUSTER_INFO, Empty()).cluster
            self.facts = ClusterFacts(
                id=cluster.id,
                acme_email=cluster.acme_email,
                allowed=cluster.allowed,
                nodes=daemon.call(NODES, Empty()).items,
                sources=daemon.call(SOURCES, Empty()).items,
                stacks=daemon.call(STACKS, Empty()).items,
                volumes=daemon.call(VOLUMES, Empty()).items,
                keys=public_keys(daemon),
                backup_targets={target.name: target.location for target in daemon.call(BACKUP_TARGETS, Empty()).items},
            )

    def web_addresses(self) -> list[str]:
        """Return the addresses of the nodes that take, or will take, the visitors."""
        addresses = []
        if len(self.facts.nodes) <= 1 and self.server:
            addresses.append(self.server.address)
        elif len(self.facts.nodes) == 1 and self.invocation.selected_context:
            addresses += manager_hosts(self.invocation, self.invocation.selected_context)
        if self.facts.nodes:
            nodes = self.facts.entry_nodes or [self.facts.main_node]
            addresses += [node.traffic_address or node.address or "127.0.0.1" for node in nodes]
        return list(dict.fromkeys(addresses))

    def run(self, *arguments: str) -> None:
        """Run another stackd command against this cluster, in this process."""
        root = click.get_current_context().find_root()
        with root.command.make_context("stackd", list(arguments), obj=self.invocation, color=root.color) as context:
            root.command.invoke(context)

    def connect_web(self, address: tuple[str, int], timeout_seconds: float) -> socket.socket:
        """Connect to one of the `web_addresses`. Raises OSError.

        It goes through ssh only behind a jump host. Elsewhere, that would hide a firewall which keeps the visitors out.
        """
        _, destination = self.invocation.reached()
        if not destination or not has_jump_host(read_settings(destination)):
            return socket.create_connection(address, timeout_seconds)
        host, port = address
        tunnel = tunnel_to(destination)
        try:
            tunnel.open()
            return connect_unix(tunnel.socket_to(f"{bracketed(host)}:{port}"), timeout_seconds)
        except StackdError as error:
            raise ConnectionError(error.message) from error
