"""`stackd doctor`: check that this host meets the requirements for running tasks."""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

import click

from stackd.api.control.builders import CHECK_BUILDERS, CheckBuildersRequest
from stackd.api.control.networks import NETWORK_NODES
from stackd.api.control.service import NODES, SERVICES, STATUS, VERSION, ListRequest, NameRequest
from stackd.api.node import LOCAL_NODE, LOCAL_TASKS, LocalTasksRequest
from stackd.api.rpc.method import Empty
from stackd.api.transport.paths import default_data_dir, socket_path
from stackd.api.views import NodeView, ProblemView, ServiceView
from stackd.base.errors import StackdError
from stackd.cli.commands.host.daemon import DATA_DIR, DOCKER_HOST
from stackd.cli.commands.read_stacks import read_stacks
from stackd.cli.core.invocation import Invocation, pass_invocation
from stackd.cli.core.options import example, file_options, output_option
from stackd.cli.core.width import wrap
from stackd.cli.render.formats import list_document, table
from stackd.cli.stack_selection import StackSelection
from stackd.daemon.doctor.facts import RequiredPort

if TYPE_CHECKING:
    from stackd.daemon.doctor.finding import Finding

EXIT_PROBLEMS = 1
"""Exit code of `stackd doctor` if a problem prevents tasks from running on this host."""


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
    """Check this host for problems and suggest fixes.

    Works with or without a running daemon. With -f, also checks the ports that the given stacks publish. Exits with 1 if a
    problem prevents tasks from running; warnings don't affect the exit code.
    """
    from stackd.daemon.doctor.checks import run_checks
    from stackd.daemon.doctor.finding import Level
    from stackd.daemon.doctor.leader_checks import check_leader
    from stackd.daemon.doctor.network_checks import check_node_addresses, check_probes, check_problems
    from stackd.daemon.doctor.probes import probe_host

    invocation.note_local_only()
    directory = data_dir or default_data_dir(invocation.environment)
    version, services = _query_daemon(invocation, directory)
    wanted = _ports_of_files(invocation, selection, services) if selection.paths else []
    wanted += _ports_of_idle_services(services)
    findings = run_checks(probe_host(directory, docker_address=docker_host, wanted=wanted, daemon_version=version))
    findings += _check_all_nodes(invocation) if version else ()
    findings += _check_builders(invocation, directory)
    nodes, problems = _query_problems(invocation) if version else ((), ())
    findings += (*check_problems(problems, [one.message for one in findings]), *check_probes(nodes, problems))
    findings += tuple(check_node_addresses(nodes))
    with suppress(StackdError), invocation.daemon() as daemon:
        findings += tuple(check_leader(daemon.call(LOCAL_NODE, Empty()), daemon.call(LOCAL_TASKS, LocalTasksRequest())))
    click.echo(list_document("CheckList", map(_record, findings)) if invocation.as_json else wrap(_format_findings(findings)))
    if any(one.level is Level.PROBLEM for one in findings):
        ctx.exit(EXIT_PROBLEMS)


def _query_daemon(invocation: Invocation, data_dir: Path) -> tuple[str, tuple[ServiceView, ...]]:
    """Return the version of the local daemon that keeps its state in `data_dir` ("" if it isn't running), and the cluster's
    services if that daemon is a manager.
    """
    invocation.host = f"unix://{socket_path(data_dir)}"
    version = ""
    try:
        with invocation.daemon() as daemon:
            version = daemon.call(VERSION, Empty()).version
            return version, daemon.call(SERVICES, ListRequest()).items
    except StackdError:
        return version, ()


def _check_all_nodes(invocation: Invocation) -> tuple[Finding, ...]:
    """Return the findings about the networks of all nodes. There are none unless the local node is a working manager."""
    from stackd.daemon.doctor.checks import check_cluster_networks
    from stackd.daemon.doctor.finding import Finding, Level

    try:
        with invocation.daemon() as daemon:
            return check_cluster_networks(daemon.call(NETWORK_NODES, NameRequest(name="")).items)
    except StackdError as error:
        if error.code.startswith("daemon."):  # a worker, a locked manager or a node without a cluster
            return ()
        message = f"cannot check the networks of all nodes: {error.message}"
        return (Finding(name="all nodes", level=Level.WARNING, message=message, remedy=error.hint or ""),)


def _check_builders(invocation: Invocation, data_dir: Path) -> tuple[Finding, ...]:
    """Return the findings about the builders of all sources. Without a leader's answer, check only a node that has built."""
    from stackd.builds.client import check_client
    from stackd.daemon.doctor.finding import Finding, Level

    with suppress(StackdError), invocation.daemon() as daemon:
        return tuple(
            Finding(name="builder", level=Level.WARNING if found.hint else Level.OK, message=found.message, remedy=found.hint)
            for found in daemon.call(CHECK_BUILDERS, CheckBuildersRequest()).items
        )
    if not os.path.isdir(data_dir / "builds"):
        return ()
    try:
        check_client()
    except StackdError as error:
        message = f"this node cannot build: {error.message}"
        return (Finding(name="builder", level=Level.WARNING, message=message, remedy=error.hint or ""),)
    return (Finding(name="builder", level=Level.OK, message="Docker's client can use BuildKit"),)


def _query_problems(invocation: Invocation) -> tuple[Sequence[NodeView], Sequence[ProblemView]]:
    """Return the cluster's nodes and problems. On a worker, or without a leader, return only the local node's own problems."""
    with suppress(StackdError), invocation.daemon() as daemon:
        with suppress(StackdError):
            return daemon.call(NODES, Empty()).items, daemon.call(STATUS, Empty()).problems or ()
        return (), daemon.call(LOCAL_NODE, Empty()).problems
    return (), ()


def _ports_of_idle_services(services: Sequence[ServiceView]) -> list[RequiredPort]:
    """Return the published ports of services that should have running tasks but have none. `stackd doctor` checks these ports,
    since a conflict with another program may be the cause.
    """
    idle = (service for service in services if service.replicas and not service.running)
    return [RequiredPort(port.published, port.protocol, one.name) for one in idle for port in one.ports if port.published]


def _ports_of_files(invocation: Invocation, selection: StackSelection, services: Sequence[ServiceView]) -> list[RequiredPort]:
    """Return the ports that the stack files publish, except those that the cluster's services already use."""
    ours = {(port.published, port.protocol) for service in services for port in service.ports}
    return [
        RequiredPort(port.published, port.protocol, f"{file.spec.name}_{service.name}")
        for file in read_stacks(selection, invocation.environment)
        for service in file.spec.services
        for port in service.task.ports
        if port.published and (port.published, port.protocol) not in ours
    ]


def _record(finding: Finding) -> dict[str, str]:
    return {"name": finding.name, "level": finding.level.value, "message": finding.message, "remedy": finding.remedy}


def _format_findings(findings: Sequence[Finding]) -> str:
    """Format the results of `stackd doctor` as a table, with the suggested fix below each finding."""

    def rows() -> Iterator[tuple[str, str, str]]:
        for one in findings:
            yield one.name, one.level.value, one.message
            if one.remedy:
                yield "", "", f"  fix: {one.remedy}"

    return table(("CHECK", "STATE", "FINDING"), rows())
