"""`stackd cluster init --server`: create a cluster on a server through ssh. Each step tells from the facts if it is done."""

from __future__ import annotations

import shlex
import sys
from collections.abc import Sequence
from contextlib import closing, redirect_stdout

import click
from msgspec.structs import replace

from stackd.api.cluster import CLUSTER_INFO
from stackd.api.control.sources import SOURCES, PutSourceRequest
from stackd.api.rpc.method import Empty
from stackd.api.transport.destination import saved_context
from stackd.base.errors import Refused
from stackd.cli.commands.sources.builder import put_source
from stackd.cli.commands.sources.readability import check_first_fetch, try_reading
from stackd.cli.core.confirm import will_ask
from stackd.cli.core.invocation import Daemon, Invocation
from stackd.cli.render.cluster import format_host_access_notice
from stackd.cli.render.formats import document
from stackd.cli.servers.contexts import add_context, await_ready_node, select_context
from stackd.cli.servers.options import InstallOptions
from stackd.cli.servers.preparation import prepare_first_server
from stackd.cli.servers.server import MANAGER, STOPPED, Purpose, Server, admin_name
from stackd.engine.state.host_policy import HOST
from stackd.gitops.git.credentials import NO_CREDENTIALS, Credentials
from stackd.gitops.git.hints import is_host_outage
from stackd.gitops.git.remote import Remote, validate_remote

_PURPOSE = Purpose(
    command="stackd cluster init", code="cluster.init.server", parameter="--server", by_hand="`stackd cluster init` there"
)


def init_on_server(
    invocation: Invocation,
    destination: str,
    install: InstallOptions,
    *,
    wants_docker: bool,
    init_options: Sequence[str],
    source: PutSourceRequest | None,
) -> None:
    """Make the server a manager, store a context and add the source. `init_options` are for `cluster init` there."""
    remote = validate_remote(source.git, allow_local=False) if source and source.git else None

    def check_first() -> None:
        if source and remote:
            _check_access(remote, source.credentials or NO_CREDENTIALS)

    with closing(Server(destination, _PURPOSE)) as server:
        is_attended = will_ask(invocation, yes=False)
        prepare_first_server(server, install, is_attended=is_attended, check_first=check_first, wants_docker=wants_docker)
        _create_cluster(server, init_options, wants_docker=wants_docker)
        node = server.local_node()
        if select_context(invocation, server, node["cluster"]):
            await_ready_node(invocation, server)
        else:
            click.echo(f"==> add the admin {admin_name()}, and store a context here", err=True)
            with redirect_stdout(sys.stderr):
                add_context(invocation, server)
        lines = [f"{destination} is a manager, and the context {invocation.context} leads to its cluster."]
        with invocation.daemon() as daemon:
            allowed = daemon.call(CLUSTER_INFO, Empty()).cluster.allowed
            if source:
                lines.append(_add_source(daemon, source))
    if invocation.as_json:
        click.echo(document("Node", node))
        return
    lines.append("To add a server, run `stackd node add USER@HOST`.")
    if saved_context(invocation.environment) != invocation.context:
        lines.append(f"For these commands, first run `stackd context use {invocation.context}`.")
    if HOST not in allowed:
        lines += ["", format_host_access_notice(allowed)]
    click.echo("\n".join(lines))


def _check_access(remote: Remote, credentials: Credentials) -> None:
    """Raise Refused if the git host turns these credentials down. One that doesn't answer here may answer the server."""
    error = try_reading(remote, credentials)
    if error and error.code == "source.git.failed" and not is_host_outage(error.code, error.message):
        hint = (
            "check the URL, and pass `--token-file FILE` or `--ssh-key FILE --known-hosts FILE` for a private repository; "
            "if only the server may read it, omit --git, and run `stackd source add` afterwards"
        )
        raise Refused(error.code, f"cannot read {remote.url}, so nothing was installed: {error.message}", hint=hint)


def _create_cluster(server: Server, init_options: Sequence[str], *, wants_docker: bool) -> None:
    state, _ = server.node_state()
    if state != MANAGER:
        server.check_way_to_manager()
    if wants_docker and state in (STOPPED, "idle"):  # the node is about to choose its executor for good
        server.run("docker", "version")
    if state == STOPPED:
        click.echo("==> start the daemon (`stackd service-unit install`)", err=True)
        server.start_daemon()
    if server.node_state()[0] != MANAGER:
        click.echo("==> create a cluster", err=True)
        server.create_cluster(*init_options)
    elif init_options:
        click.echo(
            f"warning: {server.destination} is a manager already; not applied: {shlex.join(init_options)}",
            err=True,
        )


def _add_source(daemon: Daemon, request: PutSourceRequest) -> str:
    """Add the source, or correct one that has never deployed. Return the result for people. Raises Refused."""
    known = next((source for source in daemon.call(SOURCES, Empty()).items if source.name == request.name), None)
    if known is None or not known.label:
        put_source(daemon, replace(request, new=known is None))
        check_first_fetch(daemon, request.name)
        return f"The source {request.name} deploys {request.git}; run `stackd sync --wait` to follow that."
    change = f"run `stackd source update {request.name}`"
    if known.location != request.git:
        message = f'source "{request.name}" already exists, with location {known.location}'
        raise Refused("source.exists", message, hint=f"to replace it, {change} with --git URL")
    return f"The source {request.name} already deploys {request.git}, and keeps its settings; to change them, {change}."
