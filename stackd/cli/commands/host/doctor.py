"""`stackd doctor`: what this machine has and lacks for running tasks."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

import click

from stackd.api.control.service import NETWORK_NODES, SERVICES, VERSION, ListRequest, NameRequest
from stackd.api.rpc.method import Empty
from stackd.api.transport.paths import default_data_dir, socket_path
from stackd.api.views import NetworkNodeView, ServiceView
from stackd.base.errors import StackdError
from stackd.cli.commands.host.daemon import DATA_DIR, DOCKER_HOST
from stackd.cli.core.invocation import Invocation, pass_invocation
from stackd.cli.core.options import StackSelection, example, file_options, output_option
from stackd.cli.render.formats import list_document, table
from stackd.cli.stack_files import read_stacks
from stackd.daemon.doctor.facts import WantedPort

if TYPE_CHECKING:
    from stackd.daemon.doctor.checks import Finding

PROBLEMS = 1
"""The exit code when something keeps tasks from running here."""


@click.command(epilog=example("stackd doctor", "stackd doctor -f stacks/shop/stack.yaml", "stackd doctor -o json"))
@file_options
@DATA_DIR
@DOCKER_HOST
@output_option("table", "json")
@pass_invocation
@click.pass_context
def doctor(
    ctx: click.Context, invocation: Invocation, selection: StackSelection, data_dir: Path | None, docker_host: str
) -> None:
    """Show what this machine has and lacks for running tasks, and the command that mends it.

    Works with and without a running daemon. With -f it also looks at the ports that these stacks publish. Exit code 1: there
    is a problem, so that tasks won't run; warnings are no problem.
    """
    from stackd.daemon.doctor.checks import Level, examine, of_networks
    from stackd.daemon.doctor.probes import look

    where = data_dir or default_data_dir(invocation.environment)
    version, services = _daemon(invocation, where)
    wanted = _ports_of_files(invocation, selection, services) if selection.paths else []
    wanted += _ports_of_idle(services)
    findings = examine(look(where, docker_address=docker_host, wanted=wanted, daemon_version=version))
    findings += of_networks(_networks(invocation) if version else ())
    click.echo(list_document("CheckList", map(_record, findings)) if invocation.as_json else _page(findings))
    if any(one.level is Level.PROBLEM for one in findings):
        ctx.exit(PROBLEMS)


def _daemon(invocation: Invocation, data_dir: Path) -> tuple[str, tuple[ServiceView, ...]]:
    """The version of the daemon that runs on the directory, "" if none does, and its services, if it is a manager."""
    invocation.host = f"unix://{socket_path(data_dir)}"
    version = ""
    try:
        with invocation.daemon() as daemon:
            version = daemon.call(VERSION, Empty()).version
            return version, daemon.call(SERVICES, ListRequest()).items
    except StackdError:
        return version, ()


def _networks(invocation: Invocation) -> tuple[NetworkNodeView, ...]:
    """The networks of all nodes, if this is a manager that can ask them."""
    try:
        with invocation.daemon() as daemon:
            return daemon.call(NETWORK_NODES, NameRequest(name="")).items
    except StackdError:
        return ()


def _ports_of_idle(services: Sequence[ServiceView]) -> list[WantedPort]:
    """The ports of services of which nothing runs: perhaps for want of them."""
    idle = (service for service in services if service.replicas and not service.running)
    return [WantedPort(port.published, port.protocol, one.name) for one in idle for port in one.ports if port.published]


def _ports_of_files(invocation: Invocation, selection: StackSelection, services: Sequence[ServiceView]) -> list[WantedPort]:
    """The ports that stack files publish, without those that services of this cluster have already."""
    ours = {(port.published, port.protocol) for service in services for port in service.ports}
    return [
        WantedPort(port.published, port.protocol, f"{file.spec.name}_{service.name}")
        for file in read_stacks(selection, invocation.environment)
        for service in file.spec.services
        for port in service.task.ports
        if port.published and (port.published, port.protocol) not in ours
    ]


def _record(finding: Finding) -> dict[str, str]:
    return {"name": finding.name, "level": finding.level.value, "message": finding.message, "remedy": finding.remedy}


def _page(findings: Sequence[Finding]) -> str:
    """A line for each finding, and below it what mends it."""

    def rows() -> Iterator[tuple[str, str, str]]:
        for one in findings:
            yield one.name, one.level.value, one.message
            if one.remedy:
                yield "", "", f"  mend it: {one.remedy}"

    return table(("CHECK", "STATE", "FINDING"), rows())
