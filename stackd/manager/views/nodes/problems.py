"""The problems of nodes that are down or report a fault. Read-only."""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.structs import replace

from stackd.api.agent.networks import INGRESS_ERROR_PREFIX
from stackd.api.views import ACT, KNOW, ProblemView, rfc3339
from stackd.api.views.problems import Remedies
from stackd.base.time import Instant
from stackd.base.versions import describe_outdated, upgrade_hint
from stackd.engine.state.model import ENTRY_LABEL
from stackd.engine.state.nodes.versions import is_outdated
from stackd.engine.state.routes.entry_dns import entry_names, public_addresses
from stackd.engine.state.status import NodeStatus
from stackd.engine.state.values import NodeState
from stackd.engine.state.view import View
from stackd.engine.state.volumes.copies import (
    node_argument,
)
from stackd.engine.state.volumes.disposable import is_disposable
from stackd.engine.state.volumes.task_data import users_of
from stackd.manager.core.lookup import node_name
from stackd.manager.images.builder_choice import source_builder
from stackd.manager.views.hints import (
    CORRECT_CLOCK,
    advice_on_node,
)
from stackd.manager.views.mirrors.losses import has_second_copy
from stackd.manager.views.nodes.listing import node_message, node_state_word
from stackd.manager.views.nodes.reboots import is_away_for_reboot


def node_problems(view: View, now: Instant) -> Iterator[ProblemView]:
    """Yield a problem for each node that reports a fault or warning, or is unreachable."""
    for status in view.node_statuses.values():
        if not status.message:
            continue
        name, is_ready, is_down = node_name(view, status.id), status.state is NodeState.READY, status.state is NodeState.DOWN
        if is_outdated(status) and not is_down:
            yield _outdated_node_problem(name, status)
            continue
        ingress_failed = INGRESS_ERROR_PREFIX in status.message
        problem = ProblemView(
            level=KNOW if is_ready and not ingress_failed else ACT,
            kind="node",
            subject=name,
            since=rfc3339(status.at),
            what=f"node {name}{'' if is_ready else f' is {node_state_word(status)}'}",
            why=status.message,
            effect=_effect_of_down_node(view, status) if is_down else "",
        )
        problem = problem.with_remedies(*_remedies(view, status))
        if is_down:
            problem = _with_stopped_builds(view, status, problem)
        if status.clock_skew:
            problem = _with_wrong_clock(view, status, problem)
        elif not is_ready and is_away_for_reboot(view, status.id, now):
            problem = replace(problem, level=KNOW, expected=True).with_remedies("wait for its reboot", *problem.remedies)
        yield problem


def _with_wrong_clock(view: View, status: NodeStatus, problem: ProblemView) -> ProblemView:
    correct = CORRECT_CLOCK.format(node=node_name(view, status.id))
    described = replace(problem, what=f"{problem.what}, and its clock is wrong", why=node_message(status))
    return described.with_remedies(f"{correct}; it then connects by itself", *problem.remedies)


def _outdated_node_problem(name: str, status: NodeStatus) -> ProblemView:
    problem = ProblemView(
        level=ACT,
        kind="node",
        subject=name,
        since=rfc3339(status.at),
        what=f"node {name} is outdated",
        why=describe_outdated("it", status.version),
        effect="its tasks keep running, but it gets no changes, no routes and no traffic from other nodes",
    )
    return problem.with_remedies(upgrade_hint(name))


def _remedies(view: View, status: NodeStatus) -> Remedies:
    name = node_name(view, status.id)
    argument = node_argument(view, status.id)
    if advice := advice_on_node(name, status.message):
        return advice
    if status.state is not NodeState.DOWN:
        return (f"run `stackd node inspect {argument}` for details",)
    removal = f"`stackd node rm {argument}`"
    if status.manager is not None:
        removal = f"`stackd node demote {argument}`, then {removal}"
    if status.has_left:
        return (f"it has left the cluster; once no service waits for its data, run {removal}",)
    restart = f"run `sudo systemctl restart stackd` on {name}"
    remove = f"if it is gone for good, run {removal}"
    if any(node_name(view, other.id) == name for other in view.nodes_in(NodeState.READY)):
        return (remove, restart)  # the host has probably joined again as a new node, so a restart would change nothing
    if status.host_answers:
        return (restart, remove)
    in_use = (copy for copy in view.volumes_on(status.id) if users_of(view, copy) and not is_disposable(view, copy))
    data = ", ".join(sorted(copy.name for copy in in_use if not has_second_copy(view, copy)))
    without = f"without it and its data in {data}" if data else "without it"
    return (f"start {name} or its daemon again; to go on {without}, run {removal}", restart)


def _with_stopped_builds(view: View, status: NodeStatus, problem: ProblemView) -> ProblemView:
    """Add the sources whose builds wait for a node that is down, and the remedy for the first."""
    choices = {source.name: source_builder(view, source) for source in view.sources.values() if source.has_builder}
    names = sorted(name for name, choice in choices.items() if choice.awaited == status.id)
    if not names:
        return problem
    effect = f"{problem.effect}; the builds of {', '.join(names)} wait for it"
    return replace(problem, effect=effect).with_remedies(*problem.remedies, f"for builds, {choices[names[0]].remedy}")


def _effect_of_down_node(view: View, status: NodeStatus) -> str:
    node, effect = view.nodes.get(status.id), "its tasks are rescheduled to other nodes where possible"
    if node is None or ENTRY_LABEL not in dict(node.labels):
        return effect
    if (names := entry_names(view)) and (addresses := public_addresses(node.labels)):
        if left := [row.name for row in names if any(record.address in addresses for record in row.published)]:
            return f"{effect}; it is an entry node, so requests may fail while it is in the DNS records of {', '.join(left)}"
        return f"{effect}; it is an entry node, and was withdrawn from the DNS records that stackd keeps"
    return f"{effect}; it is an entry node, so requests to its address {status.address} may fail until DNS points elsewhere"
