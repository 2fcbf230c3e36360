"""`stackd node reboot`: reboot servers through ssh, one at a time."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import ExitStack, closing

import click

from stackd.api.cluster import UNLOCK_KEY
from stackd.api.rpc.method import Empty
from stackd.base.errors import Refused, Unavailable
from stackd.base.time import Duration
from stackd.cli.commands.cluster.node_reboot.checks import Baseline, ClusterState, describe_clock
from stackd.cli.commands.cluster.node_reboot.host import PURPOSE, Host
from stackd.cli.commands.cluster.node_reboot.plan import (
    Costs,
    Step,
    Turn,
    baseline_for,
    check_kernel,
    describe_turn,
    plan_turns,
    refusal,
    should_drain,
)
from stackd.cli.commands.cluster.node_reboot.turn import Run, TurnRunner, read_cluster, read_costs
from stackd.cli.core.invocation import Invocation, pass_invocation
from stackd.cli.core.options import DURATION, example, host_option
from stackd.cli.core.width import wrap
from stackd.cli.render.results import report, result_option
from stackd.cli.servers.autolock import unlock_hint
from stackd.cli.servers.server import Server
from stackd.engine.state.values import Role


@click.command(
    epilog=example(
        "stackd node reboot root@203.0.113.7 root@203.0.113.8 root@203.0.113.9",
        "stackd node reboot ann@west.example.org --run 'apt-get update && apt-get -y dist-upgrade'",
        "stackd node reboot root@203.0.113.7 root@203.0.113.8 --dry-run",
    )
)
@click.argument("destinations", nargs=-1, required=True, metavar="USER@HOST...")
@click.option("--run", "command", default="", metavar="COMMAND", help="Shell command to run as root before each reboot.")
@click.option("--again", is_flag=True, help="Don't skip the nodes that were rebooted in the last 12 hours.")
@click.option("--timeout", type=DURATION, default="15m", show_default=True, help="How long each step may take (0: no limit).")
@click.option("--dry-run", is_flag=True, help="Check the servers and show the plan, and change nothing.")
@click.option("--yes", "-y", is_flag=True, help="Don't ask. A script needs this to stop a database or to lose the quorum.")
@result_option
@host_option
@pass_invocation
def reboot(
    invocation: Invocation,
    destinations: tuple[str, ...],
    command: str,
    again: bool,
    timeout: Duration,
    dry_run: bool,
    yes: bool,
) -> None:
    """Reboot servers through ssh, one at a time, with the leader last.

    Each node is drained, runs the command of --run, and reboots. It is then unlocked if autolock is on, and gets its earlier
    availability back. The next one follows once all nodes, services and mirrors are as whole as they were before. A node isn't
    drained if no other could serve. No backup is restored in place of its data, however long it stays away. A node with a copy
    of a mirror isn't rebooted if its newest kernel lacks DRBD.

    The command stops at the first trouble. Run it again to continue: it resumes a half-done node, and skips those that it has
    finished in the last 12 hours, unless --run differs.

    Run it on a computer other than these servers. The command of --run gets no input, and must not reboot the server itself.
    """
    with ExitStack() as connections:
        servers = [connections.enter_context(closing(Server(destination, PURPOSE))) for destination in destinations]
        examined = list(map(Host, servers))  # first, because a locked manager may be why the cluster doesn't answer
        try:
            with invocation.daemon() as daemon:
                unlock_key = daemon.call(UNLOCK_KEY, Empty()).key  # only an admin gets an answer
                cluster = read_cluster(daemon)
                hosts = _by_node(examined, cluster)
                boot_ids = {node_id: host.before.boot_id for node_id, host in hosts.items()}
                turns = plan_turns(cluster.nodes, boot_ids, command, invocation.now(), again=again)
                baseline = baseline_for(cluster, turns)
                costs = {turn.node.id: Costs() for turn in turns}
                for turn in turns:
                    if turn.first_step <= Step.REBOOT and not command:  # a command may install or remove a kernel
                        check_kernel(turn.node, hosts[turn.node.id].before, cluster.mirrors)
                    if turn.first_step <= Step.REBOOT:
                        costs[turn.node.id] = read_costs(daemon, cluster, baseline, turn.node.id)
        except (Refused, Unavailable) as error:
            locked = [host.server for host in examined if host.was_locked]
            if locked and (isinstance(error, Unavailable) or error.code == "daemon.locked"):
                raise refusal(locked[0].destination, "it is locked", unlock_hint(locked[0])) from error
            raise
        remaining = [turn for turn in turns if turn.first_step is not Step.DONE]
        run = Run(invocation, command, timeout, yes, baseline)
        risks = [f"{turn.node.hostname}: {risk}" for turn in remaining for risk in costs[turn.node.id].risks]
        if remaining:
            _show_plan(run, cluster, turns, hosts, costs, has_autolock=bool(unlock_key))
        if remaining and not dry_run:
            run.get_consent("Reboot?", risks)
        for turn in turns:
            node = turn.node
            if turn.first_step is Step.DONE:
                _report(turn, "skipped", f"{node.hostname} was already rebooted; --again repeats that.", costs[node.id])
            elif dry_run:
                _report(turn, "planned", f"{node.hostname} was not changed.", costs[node.id])
            else:
                TurnRunner(run, turn, hosts[node.id], costs[node.id], unlock_key).run()
                _report(turn, "rebooted", f"{node.hostname} is rebooted.", costs[node.id])


def _by_node(hosts: Sequence[Host], cluster: ClusterState) -> dict[str, Host]:
    for host in hosts:
        if cluster.node(host.node_id) is None:
            hint = "check the host, and `stackd context ls`"
            raise refusal(host.server.destination, "it is not a node of this cluster", hint)
    by_node = {host.node_id: host for host in hosts}
    if len(by_node) < len(hosts):
        raise click.UsageError("two of these hosts are the same node")
    return by_node


def _show_plan(
    run: Run,
    cluster: ClusterState,
    turns: Sequence[Turn],
    hosts: Mapping[str, Host],
    costs: Mapping[str, Costs],
    *,
    has_autolock: bool,
) -> None:
    lines = ["stackd will take these servers in turn:"]
    has_locking_manager = False
    for turn in turns:
        node = turn.node
        host = hosts[node.id]
        unlocks = has_autolock and node.role == Role.MANAGER and turn.first_step is not Step.DONE
        has_locking_manager |= unlocks
        steps = describe_turn(turn, run.command, drains=should_drain(node, cluster.nodes), unlocks=unlocks)
        lines.append(f"  - {node.hostname} ({host.server.destination}): {steps}")
        lines += (f"      warning: {risk}" for risk in costs[node.id].risks)
        notes = (*costs[node.id].notes, describe_clock(node.hostname, host.before))
        lines += (f"      {note}" for note in notes if note)
    if broken := _names_of_broken(cluster, run.baseline):
        lines.append(f"These aren't whole even now, and won't be waited for: {', '.join(broken)}")
    if has_locking_manager:
        lines.append("In case of an interruption, save `stackd cluster unlock-key` first.")
    click.echo(wrap("\n".join(lines)), err=True)


def _names_of_broken(cluster: ClusterState, baseline: Baseline) -> list[str]:
    nodes = (node.hostname for node in cluster.nodes if node.id in baseline.absent_nodes)
    mirrors = (f"the mirror of {mirror.name}" for mirror in cluster.mirrors if mirror.id in baseline.faulty_mirrors)
    return [*nodes, *sorted(baseline.short_services), *mirrors]


def _report(turn: Turn, result: str, message: str, costs: Costs) -> None:
    report(turn.node.hostname, message, id=turn.node.id, result=result, needs_yes_for=costs.risks, notes=costs.notes)
