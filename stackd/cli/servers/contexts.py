"""Finds or creates the context with which this computer reaches the cluster of a server."""

from __future__ import annotations

import re

import click
from msgspec.structs import replace

from stackd.api.cluster import CLUSTER_INFO
from stackd.api.control.service import NODES, WHO
from stackd.api.rpc.method import Empty
from stackd.api.transport.contexts import Context, context_path, encode_context, encode_token, load_context
from stackd.api.transport.destination import context_names, saved_context, selection_file
from stackd.api.transport.ssh_tunnel import tunnel_to
from stackd.base.errors import StackdError, Unavailable
from stackd.cli.core.invocation import Invocation
from stackd.cli.servers.server import Server
from stackd.cli.wait.poll import poll_until
from stackd.util.files import write_atomic
from stackd.util.ssh import read_settings

_READY_SECONDS = 120


def select_context(invocation: Invocation, server: Server, cluster: str) -> bool:
    """Let this run use a stored context of an admin of the server's cluster. Return False if there is none."""
    own_names = _names_for(invocation, server)
    for name in context_names(invocation.environment):
        if name not in own_names and server.address not in manager_hosts(invocation, name):
            continue
        invocation.context = name
        try:
            with invocation.daemon() as daemon:
                if daemon.call(WHO, Empty()).role == "admin" and daemon.call(CLUSTER_INFO, Empty()).cluster.id == cluster:
                    return True
        except StackdError:  # it has expired, or the host was reinstalled
            continue
    return False


def add_context(invocation: Invocation, server: Server) -> None:
    """Get an admin's credentials from the server, store them under a new name, and let this run use them."""
    environment = invocation.environment
    name = next(name for name in _names_for(invocation, server) if name not in context_names(environment))
    path = context_path(name, environment)
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    context = _with_working_route(invocation, server, server.add_admin())
    write_atomic(path, encode_context(context).encode(), mode=0o600, durable=True)
    invocation.context = name
    if not saved_context(environment):
        write_atomic(selection_file(environment), f"{name}\n".encode(), durable=True)
        click.echo(f"Using context {name}.")
    await_ready_node(invocation, server)


def await_ready_node(invocation: Invocation, server: Server) -> None:
    """Wait until a node can take tasks. A new cluster answers before its own node has registered."""

    def has_ready_node() -> bool:
        with invocation.daemon() as daemon:
            return any(node.state == "ready" for node in daemon.call(NODES, Empty()).items)

    if not poll_until(has_ready_node, _READY_SECONDS, 1):
        message = f"cannot set up {server.destination}: no node is ready after {_READY_SECONDS} s"
        hint = f"see `stackd status --context {invocation.context}`, and run `{server.purpose.command}` again"
        raise Unavailable(server.purpose.code, message, hint=hint)


def manager_hosts(invocation: Invocation, context: str) -> list[str]:
    """Return the names or addresses at which a context reaches its managers, or nothing if it can't be read."""
    try:
        found = load_context(context, invocation.environment)
    except StackdError:
        return []
    hosts = [read_settings(destination).get("hostname", "") for destination in found.ssh]
    hosts += [address.rpartition(":")[0].strip("[]") for address in found.managers]
    return list(filter(None, hosts))


def _with_working_route(invocation: Invocation, server: Server, context: Context) -> Context:
    """Return a new context as it is if it reaches a manager, and otherwise with the server's ssh. Raises StackdError."""
    try:
        _try_context(invocation, context)
    except Unavailable as error:
        if error.code != "api.manager.unreachable":
            raise
        click.echo(f"{context.managers[0]} can't be reached from here, so commands will go through ssh.")
        tunnel_to(server.destination).open()
        context = replace(context, ssh=(server.destination,))
        _try_context(invocation, context)
    return context


def _try_context(invocation: Invocation, context: Context) -> None:
    invocation.context = encode_token(context)
    with invocation.daemon() as daemon:
        daemon.call(CLUSTER_INFO, Empty())


def _names_for(invocation: Invocation, server: Server) -> list[str]:
    """Return the names that a context of this server may get, of which at least one is free."""
    base = re.sub(r"[^\w.-]+", "-", server.address).strip("-")
    count = len(context_names(invocation.environment))
    return [base, *(f"{base}-{number + 2}" for number in range(count))]
