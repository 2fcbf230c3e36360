"""`stackd node add`: check a server, and join it through ssh. Each step tells from the facts whether it is done."""

from __future__ import annotations

from contextlib import closing

import click

from stackd.api.cluster import CLUSTER_INFO, JOIN_TOKEN, UPDATE_NODE, JoinTokenRequest, UpdateNodeRequest
from stackd.api.control.service import NODES
from stackd.api.rpc.method import Empty
from stackd.api.transport.addresses import DEFAULT_PORT, ManagerAddress
from stackd.api.transport.contexts import load_context
from stackd.api.views import NodeView
from stackd.base.errors import NotFound
from stackd.base.time import SECOND, Duration
from stackd.cli.commands.cluster.node_add.checks import ServerChecks, is_entry
from stackd.cli.commands.cluster.node_add.rules import Admission, describe_quorum
from stackd.cli.core.confirm import will_ask
from stackd.cli.core.context_upkeep import add_ssh_destination
from stackd.cli.core.invocation import Daemon, Invocation, pass_invocation
from stackd.cli.core.options import example, host_option, timeout_option
from stackd.cli.render.results import report, result_option
from stackd.cli.servers.options import InstallOptions, install_options
from stackd.cli.servers.preparation import install_if_agreed, plan_installation
from stackd.cli.servers.server import STOPPED, Purpose, Server
from stackd.cli.wait.poll import PollResult, wait_with_progress
from stackd.engine.state.model import ENTRY_LABEL
from stackd.engine.state.routes.lookups import DEFAULT_INGRESS_PORTS
from stackd.engine.state.values import Role

_PURPOSE = Purpose(command="stackd node add", code="node.add.server", parameter="USER@HOST", by_hand="`stackd cluster join`")
_FOLLOW_UP_HINT = "run `stackd cluster info` on the server to see what it waits for, and then repeat this command"


@click.command(
    epilog=example(
        "stackd node add root@203.0.113.8 --manager --entry",
        "stackd node add ann@west.example.org --advertise-addr 10.0.0.4",
    )
)
@click.argument("destination", metavar="USER@HOST")
@click.option("--manager", is_flag=True, help="Make it a manager instead of a worker.")
@click.option("--entry", is_flag=True, help="Let it serve the routes on ports 80 and 443.")
@click.option(
    "--advertise-addr",
    default="",
    metavar="HOST",
    help="IP address, DNS name or interface at which other nodes reach it (default: that of its route to the managers).",
)
@click.option("--no-port-check", is_flag=True, help="Don't check the ports between the nodes, as for a worker behind NAT.")
@install_options
@timeout_option
@result_option
@host_option
@pass_invocation
def add(
    invocation: Invocation,
    destination: str,
    manager: bool,
    entry: bool,
    advertise_addr: str,
    no_port_check: bool,
    install: InstallOptions,
    timeout: Duration,
) -> None:
    """Add a server to the cluster through ssh.

    On Debian or Ubuntu, it offers to install stackd if that is missing, and Docker if all nodes have it. It then checks the
    server's version and the ports between it and the nodes, starts the daemon, and joins it. Your context learns the address
    of a new manager.

    Run it again to continue after an interruption, or to add --manager or --entry. It never takes a role away.
    """
    if advertise_addr and ManagerAddress.parse(advertise_addr).port != DEFAULT_PORT:
        raise click.BadParameter("for another port, run `stackd cluster join` on the server", param_hint="--advertise-addr")
    role = Role.MANAGER if manager else Role.WORKER
    steps: list[str] = []

    def begin(step: str) -> None:
        steps.append(step)
        click.echo(f"==> {step}", err=True)

    with invocation.daemon() as daemon, closing(Server(destination, _PURPOSE)) as server:
        token = daemon.call(JOIN_TOKEN, JoinTokenRequest(role=role)).token  # first, because only an admin gets it
        cluster = daemon.call(CLUSTER_INFO, Empty()).cluster
        admission = Admission(destination, role, cluster.id, daemon.call(NODES, Empty()).items)
        click.echo(f"==> check {destination}", err=True)
        if installation := plan_installation(server, install, wants_docker=admission.requires_docker):
            if installation.payload:
                admission.check_new_version(installation.payload.version)
                if entry:
                    admission.check_web_ports(list(filter(server.listens_on, DEFAULT_INGRESS_PORTS)))
            install_if_agreed(installation, install, is_attended=will_ask(invocation, yes=False))
            steps.append("install the packages")
        is_running = server.local_state()[0] != STOPPED
        checks = ServerChecks(daemon, server, admission, advertise_addr)
        node = checks.run(is_running=is_running, wants_entry=entry, checks_ports=not no_port_check)
        if not is_running:
            begin("start the daemon (`stackd service-unit install`)")
            server.start_daemon()
        if node is None:
            begin(f"join as a {role}")
            node_id = _join(server, admission.managers[0], token, advertise_addr, timeout)
        else:
            node_id = node.id
            if manager and node.role != Role.MANAGER:
                begin("promote to manager")
                daemon.call(UPDATE_NODE, UpdateNodeRequest(name=node_id, role=role))
        wait_with_progress(invocation, lambda: _progress(_node_with_id(daemon, node_id)), timeout, _FOLLOW_UP_HINT)
        if entry and not is_entry(node):
            begin("serve web requests on ports 80 and 443")
            daemon.call(UPDATE_NODE, UpdateNodeRequest(name=node_id, labels={ENTRY_LABEL: "on"}))
        node = _node_with_id(daemon, node_id)
        managers = daemon.call(CLUSTER_INFO, Empty()).managers
    if node.role == Role.MANAGER:
        _remember_destination(invocation, destination)
    _report(node, steps, managers)


def _remember_destination(invocation: Invocation, destination: str) -> None:
    """Let a context that goes through ssh outlive the loss of its first host."""
    if not invocation.selected_context:
        return
    context = load_context(invocation.selected_context, invocation.environment)
    if context.ssh and not add_ssh_destination(context, invocation.context_file(), destination):
        hint = "name each host with --ssh in `stackd context add NAME FILE --force`"
        click.echo(f"warning: cannot add {destination} to the ssh hosts of your context\n  hint: {hint}", err=True)


def _join(server: Server, leader: NodeView, token: str, advertise: str, timeout: Duration) -> str:
    """Join the server, and return its node's ID. The token goes through stdin, since every user can read a command line."""
    options = ["--token", "-", "--timeout", f"{timeout / SECOND:.3f}s"]
    if advertise:
        options += ["--advertise-addr", advertise]
    joined = server.run_json("stackd", "cluster", "join", *options, leader.manager_address, stdin=token)
    for problem in joined["problems"]:
        click.echo(f"warning: {problem['what']}: {problem['why']}\n  hint: {problem['next']}", err=True)
    return str(joined["node_id"])


def _node_with_id(daemon: Daemon, node_id: str) -> NodeView:
    for node in daemon.call(NODES, Empty()).items:
        if node.id == node_id:
            return node
    raise NotFound("node.unknown", f"node {node_id} was removed while it was being added")


def _progress(node: NodeView) -> PollResult:
    if node.state != "ready":
        return PollResult({node.id: f"{node.hostname}: {node.message or node.state}"}, False)
    if node.role == Role.MANAGER and node.manager_status not in ("leader", "reachable"):
        return PollResult({node.id: f"{node.hostname}: becoming a manager"}, False)
    return PollResult({}, True)


def _report(node: NodeView, steps: list[str], managers: tuple[str, ...]) -> None:
    roles = f"a {node.role}"
    if is_entry(node):
        roles += " and an entry node"
    message = f"{node.hostname} is {'now' if steps else 'already'} {roles}.\n{describe_quorum(len(managers))}"
    report(node.hostname, message, id=node.id, role=node.role, entry=is_entry(node), steps=steps, managers=managers)
