"""Collects the facts about a new server, and applies the rules to them. It changes neither the server nor the cluster."""

from __future__ import annotations

import socket
from concurrent.futures import wait
from contextlib import suppress
from dataclasses import dataclass

import click
import msgspec
from msgspec.structs import replace

from stackd.api.control.new_hosts import PROBE_HOST, ProbeHostRequest
from stackd.api.transport.addresses import ManagerAddress
from stackd.api.views import NodeView
from stackd.cli.commands.cluster.node_add.on_server import Examination, HostReport
from stackd.cli.commands.cluster.node_add.rules import Admission, is_behind_nat
from stackd.cli.core.invocation import Daemon
from stackd.cli.servers.server import Server, release_of
from stackd.engine.state.model import ENTRY_LABEL
from stackd.engine.state.routes.lookups import entry_ports
from stackd.engine.state.values import Role
from stackd.net.probes.new_host import TCP
from stackd.util.threads import run_detached

_PROBE_INTERVAL_SECONDS = 0.5


def is_entry(node: NodeView | None) -> bool:
    return node is not None and bool(entry_ports(node.labels.get(ENTRY_LABEL, "")))


@dataclass(frozen=True, slots=True)
class ServerChecks:
    daemon: Daemon
    server: Server
    admission: Admission
    advertise: str

    def run(self, *, is_running: bool, wants_entry: bool, checks_ports: bool) -> NodeView | None:
        """Check what is left to do, and return the server's node if it has one already. Raises StackdError."""
        self._check_versions(is_running=is_running)
        report = self._examine(self._request())
        member = self.admission.find_member(report.cluster, report.node_id)
        if member is None:
            self.admission.check_name(report)
            self._check_docker()
        elif self.advertise and report.address != member.traffic_address:
            _warn(f"{member.hostname} has already joined, and keeps its address {member.traffic_address}")
        if wants_entry and not is_entry(member):
            self.admission.check_entry(report)
        is_promotion = member is not None and (member.role, self.admission.role) == (Role.WORKER, Role.MANAGER)
        if checks_ports and (member is None or is_promotion):
            self._check_ports(self._address_of(report, member), member)
        return member

    def _check_versions(self, *, is_running: bool) -> None:
        version = self.server.version()
        self.admission.check_version(version)
        if is_running:
            version = self.server.run_json("stackd", "version", "--daemon")["daemon"]["version"]
            self.admission.check_version(version)
        leader = self.admission.managers[0]
        if release_of(version) != release_of(leader.version):
            _warn(f"the server has stackd {version}, and {leader.hostname} has {leader.version}; upgrade the older one soon")

    def _check_docker(self) -> None:
        if not self.admission.requires_docker:
            return
        self.server.run("docker", "version")
        if self.admission.role is Role.MANAGER and self.server.lacks_buildx():
            _warn("the server can't take over builds; install docker-buildx there, or docker-buildx-plugin for docker-ce")

    def _address_of(self, report: HostReport, member: NodeView | None) -> str:
        """Return the IP address at which the nodes will look for the server."""
        if member is not None and member.traffic_address:
            return member.traffic_address
        manager = ManagerAddress.parse(self._request().manager)
        if not self.advertise and is_behind_nat(report.address, manager.host):
            with suppress(OSError):  # only a jump host knows the name; the refusal then suggests --advertise-addr
                return socket.gethostbyname(self.server.address)
        return report.address

    def _check_ports(self, address: str, member: NodeView | None) -> None:
        probing = ProbeHostRequest(host=address, role=self.admission.role)
        probes = self.daemon.call(PROBE_HOST, probing).items
        senders = {sender for sender, _ in probes}
        if silent := [node.hostname for node in self.admission.nodes if node.id not in senders]:
            _warn(f"the ports aren't checked from {', '.join(silent)}")
        if member is not None:  # its UDP port is in use, and the nodes already probe it
            probes = tuple((sender, port) for sender, port in probes if port[1] == TCP and sender != member.id)
        request = replace(self._request(), connect=self.admission.addresses_to_reach(), probes=probes)
        examined = run_detached(lambda: self._examine(request), "examine")
        while not wait([examined], _PROBE_INTERVAL_SECONDS).done:
            self.daemon.call(PROBE_HOST, probing)
        self.admission.check_paths(examined.result(), address)

    def _request(self) -> Examination:
        return Examination(manager=self.admission.managers[0].manager_address, advertise=self.advertise)

    def _examine(self, request: Examination) -> HostReport:
        printed = self.server.run_json("stackd", "node", "examine", stdin=msgspec.json.encode(request).decode())
        return msgspec.convert(printed, HostReport)


def _warn(text: str) -> None:
    click.echo(f"warning: {text}", err=True)
