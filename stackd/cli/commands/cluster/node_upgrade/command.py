"""`stackd node upgrade`: install this computer's version on nodes through ssh, one at a time."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import NamedTuple

import click

from stackd.api.cluster import CLUSTER_INFO, UNLOCK_KEY
from stackd.api.control.service import INSPECT, NODES, SERVICES, TASKS, ListRequest, NameRequest
from stackd.api.rpc.method import Empty
from stackd.api.views import NodeView, TaskView
from stackd.base.errors import NotFound, Refused, Unavailable
from stackd.base.time import SECOND, Duration
from stackd.cli.commands.cluster.encryption import offer_encryption
from stackd.cli.commands.cluster.node_upgrade.rules import (
    Health,
    check_installation,
    check_no_release_is_skipped,
    fenced_tasks_at_risk,
    is_other_build,
    is_shut_out,
    needs_upgrade,
    refusal,
    restart_order,
)
from stackd.cli.core.confirm import confirm, yes_option
from stackd.cli.core.invocation import Daemon, Invocation, pass_invocation
from stackd.cli.core.options import DURATION, example, host_option
from stackd.cli.core.width import wrap
from stackd.cli.render.results import report, result_option
from stackd.cli.servers.autolock import unlock, unlock_hint
from stackd.cli.servers.installation import Installation
from stackd.cli.servers.options import package_option
from stackd.cli.servers.payload import Payload, payload_for
from stackd.cli.servers.server import MANAGER, Purpose, Server
from stackd.cli.servers.system import WIREGUARD, System, survey
from stackd.cli.wait.poll import PollResult, wait_with_progress
from stackd.engine.state.values import Role

_PURPOSE = Purpose(command="stackd node upgrade", code="node.upgrade.server", parameter="USER@HOST", by_hand="apt")
_BACKUPS = "/var/backups/stackd"
_STOPPED_HINT = "no further node was upgraded; see `stackd status` and `journalctl -u stackd`, and then repeat this command"


class _Examined(NamedTuple):
    server: Server
    system: System
    node_id: str


@dataclass(frozen=True, slots=True)
class _Host:
    """A server with the node that it runs."""

    server: Server
    node: NodeView
    payload: Payload
    tools: tuple[str, ...]
    is_outdated: bool

    @property
    def keeps_version_number(self) -> bool:
        return self.node.version == self.payload.version


@click.command(
    epilog=example(
        "stackd node upgrade root@203.0.113.7 root@203.0.113.8 root@203.0.113.9",
        "stackd node upgrade ann@west.example.org --package stackd_2.1.0_amd64.deb",
    )
)
@click.argument("destinations", nargs=-1, required=True, metavar="USER@HOST...")
@package_option
@click.option("--timeout", type=DURATION, default="5m", show_default=True, help="How long to wait for each node (0: no limit).")
@click.option("--dry-run", is_flag=True, help="Check the nodes and show the steps, and change nothing.")
@yes_option
@result_option
@host_option
@pass_invocation
def upgrade(
    invocation: Invocation, destinations: tuple[str, ...], package: Path | None, timeout: Duration, dry_run: bool, yes: bool
) -> None:
    """Upgrade nodes to this computer's version through ssh.

    This computer assembles the package and sends it to all servers, and a manager backs up the cluster. The command then
    restarts one daemon at a time, with the leader last, and unlocks it if autolock is on. Tasks keep running. It stops if a
    node or a service doesn't come back. A node that has this version from another commit is upgraded too.

    If nobody has turned the encryption between nodes on or off, it ends by offering that. --yes doesn't accept the offer.

    No release may be skipped: nodes that are older than the previous one must be upgraded to that first.

    The nodes must run the Debian package. Run the command again to continue after an interruption.
    """
    with ExitStack() as connections:
        servers = [connections.enter_context(closing(Server(destination, _PURPOSE))) for destination in destinations]
        examined = list(map(_examine, servers))  # first, because a locked manager may be why the cluster doesn't answer
        with invocation.daemon() as daemon:
            unlock_key = daemon.call(UNLOCK_KEY, Empty()).key  # only an admin gets an answer
            before = _health(daemon)
            fenced = _fenced_tasks(daemon, before)
            encryption = daemon.call(CLUSTER_INFO, Empty()).cluster.encryption
        has_declined_encryption = encryption is not None and encryption.setting is False
        tools = () if has_declined_encryption else WIREGUARD
        hosts = [_find_in_cluster(server, before, package, tools) for server in examined]
        if len({host.node.id for host in hosts}) < len(hosts):
            raise click.UsageError("two of these hosts are the same node")
        for host in hosts:
            if not host.is_outdated:
                _report(host, "already has", backup="")
        outdated = sorted((host for host in hosts if host.is_outdated), key=lambda host: restart_order(host.node))
        if not outdated:
            return
        nodes = [host.node for host in outdated]
        version = outdated[0].payload.version
        check_no_release_is_skipped(nodes, before.nodes, version)
        if doubts := before.doubts(before, nodes):
            message = f"cannot upgrade: {'; '.join(doubts)}"
            raise Refused("node.upgrade.refused", message, hint="correct that first; see `stackd node ls`")
        _show_plan(outdated, before, fenced_tasks_at_risk(fenced, nodes, before.nodes), has_autolock=bool(unlock_key))
        if dry_run:
            click.echo("Nothing was changed.", err=True)
            return
        confirm(invocation, "Upgrade?", yes=yes)
        _Upgrade(invocation, outdated, before, timeout).run()
        with invocation.daemon() as daemon:
            if all(node.version == version for node in daemon.call(NODES, Empty()).items):
                offer_encryption(invocation, daemon, yes=yes)


@dataclass(frozen=True, slots=True)
class _Upgrade:
    invocation: Invocation
    hosts: Sequence[_Host]
    before: Health
    timeout: Duration

    def run(self) -> None:
        installations = [Installation(host.server, host.payload, tools=host.tools) for host in self.hosts]
        for installation in installations:
            installation.prepare()
        backup = self._back_up()
        for host, installation in zip(self.hosts, installations, strict=True):
            self._await_health()  # sending the package may have taken minutes
            self._restart(host, installation)
            self._await_health(host)
            _report(host, "now has", backup=backup)

    def _back_up(self) -> str:
        """Back up the cluster on a manager, and return where. Workers alone don't change what the managers store."""
        host = _backup_host(self.hosts)
        if host is None:
            return ""
        now = datetime.fromtimestamp(self.invocation.now() // SECOND, UTC)
        path = f"{_BACKUPS}/before-{host.payload.version}-{now:%Y%m%d-%H%M%S}.backup"
        click.echo(f"==> {host.server.destination}: back up the cluster to {path}", err=True)
        host.server.run("install", "--directory", "--mode=700", _BACKUPS)
        host.server.run("stackd", "cluster", "backup", path)
        return f"{host.server.destination}:{path}"

    def _restart(self, host: _Host, installation: Installation) -> None:
        with self.invocation.daemon() as daemon:
            key = daemon.call(UNLOCK_KEY, Empty()).key  # afterwards, there may be no quorum to ask
        installation.install()
        if key and host.node.role == Role.MANAGER:
            wait_with_progress(self.invocation, lambda: _unlock(host, key), self.timeout, unlock_hint(host.server))

    def _await_health(self, restarted: _Host | None = None) -> None:
        def poll() -> PollResult:
            try:
                with self.invocation.daemon() as daemon:
                    now = _health(daemon)
            except Unavailable as error:
                return PollResult({"cluster": f"waiting for the managers: {error.message}"}, False)
            doubts = now.doubts(self.before, [host.node for host in self.hosts])
            versions = {node.id: node.version for node in now.nodes}
            if restarted and versions.get(restarted.node.id) != restarted.payload.version:
                doubts.append(f"{restarted.node.hostname} hasn't reported the new version")
            elif restarted and restarted.keeps_version_number and not _runs_new_commit(restarted):
                doubts.append(f"{restarted.node.hostname} hasn't returned with the new commit")
            return PollResult({doubt: f"waiting: {doubt}" for doubt in doubts}, not doubts)

        wait_with_progress(self.invocation, poll, self.timeout, _STOPPED_HINT)


def _runs_new_commit(host: _Host) -> bool:
    """Return True once the new daemon has reached the managers, whose view of its node may still be that of the old one."""
    node = host.server.local_node()
    if node is None or node["message"]:
        return False
    return not host.payload.commit or host.server.commits()[1] == host.payload.commit


def _examine(server: Server) -> _Examined:
    """Read a server's facts. Raises StackdError if it can't be upgraded through ssh."""
    system = survey(server)
    check_installation(server.destination, system)
    server.check_root()
    node = server.local_node()
    if node is None:
        hint = "read `journalctl -u stackd` there; if it has another --data-dir, install the package there with apt"
        raise refusal(server.destination, "its daemon doesn't answer in /var/lib/stackd", hint)
    if node["state"] == "locked":
        raise refusal(server.destination, "it is locked", unlock_hint(server))
    return _Examined(server, system, node["node_id"])


def _find_in_cluster(examined: _Examined, health: Health, package: Path | None, tools: Sequence[str]) -> _Host:
    server, system, node_id = examined
    node = next((node for node in health.nodes if node.id == node_id), None)
    if node is None:
        raise refusal(server.destination, "it is not a node of this cluster", "check the host, and `stackd context ls`")
    payload = payload_for(server, system, package)
    is_outdated = needs_upgrade(server.destination, node, system, payload.version)
    if not is_outdated and payload.commit:
        is_outdated = is_other_build(payload.commit, server.commits())
    return _Host(server, node, payload, system.lacking(*tools), is_outdated)


def _health(daemon: Daemon) -> Health:
    return Health(daemon.call(NODES, Empty()).items, daemon.call(SERVICES, ListRequest()).items)


def _fenced_tasks(daemon: Daemon, health: Health) -> list[TaskView]:
    fenced = set()
    for service in health.services:
        with suppress(NotFound):  # it has just been removed
            spec = daemon.call(INSPECT, NameRequest(name=service.id)).spec
            if spec and spec.get("fence"):
                fenced.add(service.name)
    tasks = daemon.call(TASKS, ListRequest(history=False)).items
    return [task for task in tasks if task.service in fenced and task.state == "running"]


def _backup_host(hosts: Sequence[_Host]) -> _Host | None:
    return next((host for host in hosts if host.node.role == Role.MANAGER and not is_shut_out(host.node)), None)


def _show_plan(hosts: Sequence[_Host], health: Health, fenced: Sequence[TaskView], *, has_autolock: bool) -> None:
    lines = [f"Each server gets {hosts[0].payload.describe()}. Then stackd will:"]
    manager = _backup_host(hosts)
    if manager:
        lines.append(f"  - back up the cluster to {_BACKUPS} on {manager.node.hostname}")
    for host in hosts:
        line = f"  - upgrade {host.node.hostname} ({host.server.destination}) from {host.node.version}"
        if host.keeps_version_number and host.payload.commit:
            line += f" to its commit {host.payload.commit[:12]}"
        if host.tools:
            line += f", and install {' and '.join(host.tools)} there"
        lines.append(line)
    if manager and sum(node.role == Role.MANAGER for node in health.nodes) <= 2:
        lines.append("With fewer than three managers, nothing is deployed or moved while one restarts.")
    if manager and has_autolock:
        lines.append("Each manager is unlocked for you. In case of an interruption, save `stackd cluster unlock-key` first.")
    if fenced:
        names = ", ".join(sorted(task.name for task in fenced))
        lines.append(f"These fenced tasks restart if their node has no manager for 10 to 15 seconds: {names}")
    click.echo(wrap("\n".join(lines)), err=True)


def _unlock(host: _Host, key: str) -> PollResult:
    """Unlock the restarted manager once its daemon answers."""
    node = host.server.local_node()
    if node is None or node["state"] not in ("locked", MANAGER):
        return PollResult({"daemon": f"waiting: the daemon of {host.node.hostname} is starting"}, False)
    if node["state"] == "locked":
        unlock(host.server, key)
    return PollResult({}, True)


def _report(host: _Host, verb: str, *, backup: str) -> None:
    version = host.payload.version
    message = f"{host.node.hostname} {verb} stackd {version}."
    report(host.node.hostname, message, id=host.node.id, version=version, previous_version=host.node.version, backup=backup)
