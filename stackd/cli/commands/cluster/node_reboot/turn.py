"""Takes one server through the steps of `stackd node reboot`.

The cluster records each stage before it begins, so that another run can continue. Each call gets a new connection, because the
last one may have led through the server that reboots.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass

import click

from stackd.api.cluster import RECORD_REBOOT, UNLOCK_KEY, RecordRebootRequest
from stackd.api.control.plans import PLAN_NODE_LOSS, PlanNodeLossRequest
from stackd.api.control.service import NODES, SERVICES, TASKS, ListRequest
from stackd.api.control.volumes import VOLUMES
from stackd.api.rpc.method import Empty
from stackd.api.views import MirrorState
from stackd.base.errors import Refused, StackdError, Unavailable
from stackd.base.time import Duration
from stackd.cli.commands.cluster.node_drain import drain_progress
from stackd.cli.commands.cluster.node_reboot.checks import (
    IS_BACK,
    IS_WHOLE,
    MAY_REBOOT,
    Baseline,
    Check,
    ClusterState,
    HostFacts,
    Situation,
    describe_clock,
    doubts,
)
from stackd.cli.commands.cluster.node_reboot.host import Host
from stackd.cli.commands.cluster.node_reboot.plan import (
    Costs,
    Step,
    Turn,
    check_kernel,
    costs_of,
    digest_of,
    should_drain,
    unfinished_reboot,
    with_whole_mirrors,
)
from stackd.cli.core.confirm import ask, will_ask
from stackd.cli.core.invocation import Daemon, Invocation
from stackd.cli.servers.autolock import unlock
from stackd.cli.wait.poll import PollResult, poll_reports
from stackd.cli.wait.progress import create_display
from stackd.cli.wait.waiter import follow
from stackd.engine.state.values import Availability, Role
from stackd.engine.state.values.reboots import RebootStage

POLL_SECONDS = 0.7
LOGIN_PAUSE_SECONDS = 6.5
"""The pause between logins to a server that reboots. `ufw limit` would block the sixth within 30 seconds."""


@dataclass(frozen=True, slots=True)
class Run:
    """The settings that all turns of one command share."""

    invocation: Invocation
    command: str
    timeout: Duration
    yes: bool
    baseline: Baseline

    def get_consent(self, question: str, risks: Sequence[str]) -> None:
        """Ask at a terminal. Raises Refused if the user declines, or if a script would take `risks` without `--yes`."""
        if will_ask(self.invocation, yes=self.yes):
            if not ask(self.invocation, question, err=self.invocation.live):
                raise Refused("cli.declined", "the reboot was declined")
        elif risks and not self.yes:
            raise Refused("node.reboot.unconfirmed", f"cannot reboot unasked: {'; '.join(risks)}", hint="add `--yes` to agree")


def read_cluster(daemon: Daemon) -> ClusterState:
    of_volumes = filter(None, (volume.mirror for volume in daemon.call(VOLUMES, Empty()).items))
    mirrors = list(dict.fromkeys(mirror for mirror in of_volumes if mirror.state != MirrorState.ENDED))
    return ClusterState(daemon.call(NODES, Empty()).items, daemon.call(SERVICES, ListRequest()).items, mirrors)


def read_costs(daemon: Daemon, cluster: ClusterState, baseline: Baseline, node_id: str) -> Costs:
    loss = daemon.call(PLAN_NODE_LOSS, PlanNodeLossRequest(node=node_id, drain=True))
    (node,) = (node for node in cluster.nodes if node.id == node_id)
    return costs_of(node, cluster.nodes, baseline, with_whole_mirrors(loss, cluster.mirrors))


class TurnRunner:
    """Takes one turn. `agreed` are the costs that the plan has shown."""

    def __init__(self, run: Run, turn: Turn, host: Host, agreed: Costs, unlock_key: str) -> None:
        self._run = run
        self._turn = turn
        self._host = host
        self._agreed = agreed
        self._unlock_key = unlock_key
        self._node = turn.node
        self._has_begun = turn.is_resumed
        reboot = unfinished_reboot(turn.node)
        self._availability = reboot.availability if reboot else turn.node.availability
        # A drain that has already stopped services no longer forecasts that.
        self._stops_services = agreed.stops_services or turn.is_resumed

    def run(self) -> None:
        """Take the remaining steps. Raises StackdError at the first trouble, with a hint that says how the node is left."""
        steps = {
            Step.PREPARE: self._prepare,
            Step.REBOOT: self._reboot,
            Step.AWAIT_RETURN: self._await_return,
            Step.AWAIT_WHOLE: self._await_whole,
        }
        try:
            for step, take in steps.items():
                if step >= self._turn.first_step:
                    take()
        except StackdError as error:
            if error.code != "node.reboot.changed":
                error.hint = "; ".join(dict.fromkeys(filter(None, (error.hint, self._hint()))))
            raise

    def _prepare(self) -> None:
        if not self._turn.is_resumed:
            self._await_checks(IS_WHOLE)
            self._availability = self._node.availability
        cluster = self._call(self._read_cluster)
        self._review_costs(cluster)
        drains = should_drain(self._node, cluster.nodes)
        if drains and self._node.availability != Availability.DRAIN:
            self._announce(f"drain {self._node.hostname}")
        begin = RecordRebootRequest(
            node=self._node.id,
            stage=RebootStage.PREPARING,
            drains=drains,
            command_digest=digest_of(self._run.command),
            short_services=dict(self._run.baseline.short_services),
        )
        self._call(lambda daemon: daemon.call(RECORD_REBOOT, begin))
        self._has_begun = True
        self._await(self._drain_doubts)
        if self._node.dns_warning:
            self._confirm([self._node.dns_warning])
        if self._run.command:
            self._announce("run the command")
            try:
                self._host.run_command(self._run.command, self._run.timeout)
            except KeyboardInterrupt:
                click.echo(f"interrupted: the command runs on; {self._hint()}", err=True)
                raise

    def _review_costs(self, cluster: ClusterState) -> None:
        """Ask about the risks that have arisen since the plan."""
        costs = self._call(lambda daemon: read_costs(daemon, cluster, self._run.baseline, self._node.id))
        self._confirm([risk for risk in costs.risks if risk not in self._agreed.risks])
        self._stops_services |= costs.stops_services

    def _confirm(self, risks: Sequence[str]) -> None:
        if risks:
            click.echo("\n".join(f"warning: {risk}" for risk in risks), err=True)
            self._run.get_consent(f"Reboot {self._node.hostname} anyway?", risks)

    def _drain_doubts(self, daemon: Daemon, situation: Situation) -> list[str]:
        if situation.node.availability != Availability.DRAIN:
            return []
        progress, is_done = drain_progress(daemon, situation.node)
        return [] if is_done else [f"{situation.node.hostname}: {progress}"]

    def _reboot(self) -> None:
        self._await_checks(MAY_REBOOT)
        self._unlock_key = self._call(lambda daemon: daemon.call(UNLOCK_KEY, Empty()).key)  # soon there may be no quorum
        facts = self._host.read_facts()
        check_kernel(self._node, facts, self._call(self._read_cluster).mirrors)
        boot_id = facts.boot_id
        self._record(RebootStage.REBOOTING)
        self._announce("reboot")
        self._host.reboot()

        def boot_doubts() -> list[str]:
            time.sleep(LOGIN_PAUSE_SECONDS)
            try:
                if self._host.read_facts().boot_id != boot_id:
                    return []
            except Unavailable as error:
                return [error.message]
            self._host.server.ssh.disconnect()
            return [f"{self._node.hostname} hasn't shut down yet"]

        self._wait(boot_doubts)

    def _await_return(self) -> None:
        self._await_checks(IS_BACK)
        if self._node.availability != self._availability:
            self._announce(f"set {self._node.hostname} to {self._availability}")
        self._record(RebootStage.RETURNING)

    def _await_whole(self) -> None:
        self._await_checks(IS_WHOLE)
        self._record(RebootStage.FINISHED)

    def _record(self, stage: RebootStage) -> None:
        self._call(lambda daemon: daemon.call(RECORD_REBOOT, RecordRebootRequest(node=self._node.id, stage=stage)))

    def _await_checks(self, checks: Sequence[Check]) -> None:
        self._await(lambda _daemon, situation: doubts(checks, situation))

    def _await(self, judge: Callable[[Daemon, Situation], list[str]]) -> None:
        """Wait until `judge` has no doubts. Meanwhile unlock the daemon, which the user's command may have restarted too."""
        is_back = False

        def poll() -> list[str]:
            nonlocal is_back
            try:
                facts = self._host.read_facts()
            except Unavailable as error:
                time.sleep(LOGIN_PAUSE_SECONDS)
                return [error.message]
            if not is_back and self._unlock_key and self._node.role == Role.MANAGER and self._host.is_locked():
                unlock(self._host.server, self._unlock_key)
            try:
                with self._run.invocation.daemon() as daemon:
                    situation = self._read_situation(daemon, facts)
                    is_back = not doubts(IS_BACK, situation)
                    return judge(daemon, situation)
            except Unavailable as error:  # a wrong clock makes the only manager refuse this computer's certificate
                is_back = False
                return list(filter(None, (error.message, describe_clock(self._node.hostname, facts))))

        self._wait(poll)

    def _read_situation(self, daemon: Daemon, facts: HostFacts) -> Situation:
        cluster = self._read_cluster(daemon)
        return Situation(
            cluster=cluster,
            baseline=self._run.baseline,
            node=self._node,
            tasks=daemon.call(TASKS, ListRequest(node=self._node.id, history=False)).items,
            host=facts,
            host_before=self._host.before,
            stops_services=self._stops_services,
        )

    def _read_cluster(self, daemon: Daemon) -> ClusterState:
        """Read the cluster, and refresh the node. Raises Refused if another command has taken the node over."""
        cluster = read_cluster(daemon)
        node = cluster.node(self._node.id)
        if node is None or (self._has_begun and node.reboot is not None and node.reboot.stage == RebootStage.ABANDONED):
            message = f"cannot continue the reboot of {self._node.hostname}: another command has changed the node"
            raise Refused("node.reboot.changed", message, hint="see `stackd events` for who did that")
        self._node = node
        return cluster

    def _call[T](self, action: Callable[[Daemon], T]) -> T:
        """Repeat calls to the cluster until they are answered, since an election may be in progress."""
        results = []

        def attempt() -> list[str]:
            try:
                with self._run.invocation.daemon() as daemon:
                    results.append(action(daemon))
            except Unavailable as error:
                return [error.message]
            return []

        self._wait(attempt)
        return results[0]

    def _wait(self, find_doubts: Callable[[], list[str]]) -> None:
        is_first = True

        def poll() -> PollResult:
            nonlocal is_first
            if not is_first:
                time.sleep(POLL_SECONDS)
            is_first = False
            found = find_doubts()
            return PollResult({doubt: f"waiting: {doubt}" for doubt in found}, not found)

        follow(create_display(self._run.invocation), poll_reports(poll, self._run.timeout, ""), self._hint())

    def _announce(self, action: str) -> None:
        click.echo(f"==> {self._host.server.destination}: {action}", err=True)

    def _hint(self) -> str:
        name = self._node.hostname
        if not self._has_begun:
            return f"{name} wasn't changed; repeat this command to continue"
        state = f"{name} stays drained" if self._node.availability != self._availability else f"{name} isn't finished"
        end = f"stackd node update --availability {self._availability} {name}"
        return f"{state}; repeat this command to continue, or end its reboot with `{end}`"
