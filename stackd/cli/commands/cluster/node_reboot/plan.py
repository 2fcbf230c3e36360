"""Decides which servers `stackd node reboot` takes, in which order and from which step, and what that costs. No I/O."""

from __future__ import annotations

import enum
import hashlib
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime

from msgspec.structs import replace

from stackd.api.control.plans import NodeLossView
from stackd.api.views import MirrorState, MirrorView, NodeView, kernel_hint
from stackd.api.views.nodes import RebootView
from stackd.base.errors import Refused
from stackd.base.time import HOUR, SECOND, Instant
from stackd.cli.commands.cluster.node_drain import tasks_needing_consent
from stackd.cli.commands.cluster.node_reboot.checks import Baseline, ClusterState, HostFacts
from stackd.engine.state.values import Availability, Role
from stackd.engine.state.values.reboots import RebootStage

SKIP_WITHIN = 12 * HOUR
"""The time for which a finished node is skipped. It covers a patch day, and lets a nightly run through."""

_DIGEST_LENGTH = 8


class Step(enum.IntEnum):
    """The steps of a turn, in order."""

    PREPARE = enum.auto()
    REBOOT = enum.auto()
    AWAIT_RETURN = enum.auto()
    AWAIT_WHOLE = enum.auto()
    DONE = enum.auto()


@dataclass(frozen=True, slots=True)
class Turn:
    """A node, and the step at which its turn begins."""

    node: NodeView
    first_step: Step

    @property
    def is_resumed(self) -> bool:
        return unfinished_reboot(self.node) is not None


@dataclass(frozen=True, slots=True)
class Costs:
    """The effects of one node's reboot. Those in `risks` need consent, also in a script."""

    risks: tuple[str, ...] = ()
    notes: tuple[str, ...] = ()
    stops_services: bool = False


def digest_of(command: str) -> str:
    return hashlib.sha256(command.encode(errors="replace")).hexdigest()[:_DIGEST_LENGTH] if command else ""


def refusal(subject: str, cause: str, hint: str) -> Refused:
    return Refused("node.reboot.refused", f"cannot reboot {subject}: {cause}", hint=hint)


def unfinished_reboot(node: NodeView) -> RebootView | None:
    return node.reboot if node.reboot is not None and RebootStage(node.reboot.stage).is_under_way else None


def plan_turns(
    nodes: Sequence[NodeView], boot_ids: Mapping[str, str], command: str, now: Instant, *, again: bool
) -> list[Turn]:
    """Return the turns of the nodes in `boot_ids`, which has the present boot ID of each. Raises Refused.

    They keep their order, except that a half-done node comes first, and the leader last.
    """
    by_id = {node.id: node for node in nodes}
    for node in nodes:
        if node.id not in boot_ids and (reboot := unfinished_reboot(node)):
            end = f"stackd node update --availability {reboot.availability} {node.hostname}"
            hint = f"name its server too, or end that reboot with `{end}`"
            raise Refused("node.reboot.busy", f"cannot begin: the reboot of {node.hostname} isn't finished", hint=hint)
    turns = []
    for node_id, boot_id in boot_ids.items():
        node = by_id[node_id]
        is_skipped = not again and _is_finished(node, command, now)
        turn = Turn(node, Step.DONE if is_skipped else _first_step(node, boot_id, command))
        if not is_skipped and not turn.is_resumed and node.state not in ("ready", "unknown"):  # unknown follows an election
            hint = "a node that isn't ready can't be drained: repair or reboot it by hand, or leave it out"
            raise refusal(node.hostname, f"it isn't ready ({node.message or node.state})", hint)
        turns.append(turn)
    return sorted(turns, key=_order)


def _order(turn: Turn) -> tuple[bool, bool, bool]:
    return turn.first_step is not Step.DONE, not turn.is_resumed, turn.node.manager_status == "leader"


def _is_finished(node: NodeView, command: str, now: Instant) -> bool:
    reboot = node.reboot
    if reboot is None or reboot.stage != RebootStage.FINISHED or not reboot.since or not _has_run(reboot, command):
        return False
    return now - datetime.fromisoformat(reboot.since).timestamp() * SECOND < SKIP_WITHIN


def _has_run(reboot: RebootView, command: str) -> bool:
    return not command or reboot.command_digest == digest_of(command)


def _first_step(node: NodeView, boot_id: str, command: str) -> Step:
    reboot = unfinished_reboot(node)
    if reboot is None or reboot.stage == RebootStage.PREPARING or not _has_run(reboot, command):
        return Step.PREPARE
    if reboot.stage == RebootStage.RETURNING:
        return Step.AWAIT_WHOLE
    return Step.REBOOT if boot_id == reboot.boot_id else Step.AWAIT_RETURN


def baseline_for(cluster: ClusterState, turns: Sequence[Turn]) -> Baseline:
    """Return what was broken before. A half-done reboot has stopped services itself, so its own record counts."""
    present = Baseline.of(cluster)
    absent = set(present.absent_nodes) - {turn.node.id for turn in turns if turn.first_step is not Step.DONE}
    absent -= {node.id for node in cluster.nodes if node.state == "unknown"}
    interrupted = next(filter(None, map(unfinished_reboot, cluster.nodes)), None)
    half_done = {node.id for node in cluster.nodes if unfinished_reboot(node)}
    unaffected = (mirror.id for mirror in cluster.mirrors if half_done.isdisjoint((mirror.primary_id, mirror.secondary_id)))
    faulty_mirrors = set(present.faulty_mirrors).intersection(unaffected)
    return Baseline(absent, interrupted.short_services if interrupted else present.short_services, faulty_mirrors)


def check_kernel(node: NodeView, host: HostFacts, mirrors: Sequence[MirrorView]) -> None:
    """Raise Refused if a node has a copy of a mirror, and would boot a kernel that can't use it."""
    names = [mirror.name for mirror in mirrors if node.id in (mirror.primary_id, mirror.secondary_id)]
    release = host.kernel_without_drbd
    if names and release:
        cause = f"its newest kernel, {release}, has no DRBD, which the mirror of {', '.join(names)} needs"
        raise refusal(node.hostname, cause, kernel_hint(node.hostname, release))


def should_drain(node: NodeView, nodes: Sequence[NodeView]) -> bool:
    """Return False if no other node serves. Its tasks then run until the shutdown, and start without a client's help."""
    return any(other.id != node.id and other.state == "ready" and other.availability != Availability.DRAIN for other in nodes)


def with_whole_mirrors(loss: NodeLossView, mirrors: Sequence[MirrorView]) -> NodeLossView:
    """Leave out the databases whose mirror is on its way to being whole. A turn waits for that, and then asks again."""
    coming = (mirror for mirror in mirrors if mirror.state != MirrorState.WHOLE and not mirror.has_fault)
    services = {service for mirror in coming for service in mirror.services}
    return replace(loss, databases=tuple(task for task in loss.databases if task.rpartition(".")[0] not in services))


def costs_of(node: NodeView, nodes: Sequence[NodeView], baseline: Baseline, loss: NodeLossView) -> Costs:
    """Return the costs of a reboot, given the forecast of the node's drain."""
    risks = [f"{task} stops with its data until {node.hostname} is back" for task in tasks_needing_consent(loss)]
    risks += _quorum_loss(node, nodes, baseline)
    notes = [f"{short.service} runs {short.running} of {short.wanted} tasks meanwhile" for short in loss.services]
    notes += (*loss.left_behind, *loss.members, *loss.mirrors)
    return Costs(tuple(risks), tuple(notes), stops_services=bool(loss.services))


def _quorum_loss(node: NodeView, nodes: Sequence[NodeView], baseline: Baseline) -> Iterator[str]:
    managers = [manager for manager in nodes if manager.role == Role.MANAGER]
    others = [manager for manager in managers if manager.id != node.id]
    # A manager that is away only for its own turn is back before this one.
    away = [
        other for other in others if other.id in baseline.absent_nodes and other.manager_status not in ("leader", "reachable")
    ]
    if node.role != Role.MANAGER or len(others) - len(away) > len(managers) // 2:
        return
    cause = f"the quorum is lost with {len(managers) - len(others) + len(away)} of {len(managers)} managers away"
    if not others:
        cause = "it is the only manager"
    yield f"{cause}: nothing is deployed or moved meanwhile, and tasks with `fence` stop"


def describe_turn(turn: Turn, command: str, *, drains: bool, unlocks: bool) -> str:
    """Return the remaining steps of a turn as a phrase."""
    node = turn.node
    if turn.first_step is Step.DONE:
        return "skip it, since it was just rebooted (--again repeats that)"
    reboot = unfinished_reboot(node)
    earlier = reboot.availability if reboot else node.availability
    is_drained = drains or node.availability == Availability.DRAIN
    steps = (
        (Step.PREPARE, "drain it", drains and node.availability != Availability.DRAIN),
        (Step.PREPARE, "run the command", bool(command)),
        (Step.REBOOT, "reboot it", True),
        (Step.AWAIT_RETURN, "unlock it", unlocks),
        (Step.AWAIT_RETURN, "leave it drained", earlier == Availability.DRAIN),
        (Step.AWAIT_RETURN, f"set it to {earlier} again", is_drained and earlier != Availability.DRAIN),
        (Step.AWAIT_WHOLE, "wait until everything is whole", True),
    )
    phrase = ", ".join(text for step, text, applies in steps if applies and step >= turn.first_step)
    return f"continue: {phrase}" if turn.is_resumed else phrase
