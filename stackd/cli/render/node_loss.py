"""Text output of `stackd plan --without NODE`, which predicts the effect of a node failure. No I/O."""

from __future__ import annotations

from stackd.api.control.plans import LossCostView, LossReportView, NodeLossView
from stackd.base.time import Instant
from stackd.cli.render.formats import table
from stackd.cli.render.humanize import ago


def shortfall_table(loss: NodeLossView) -> str:
    """Format the services that would be left with too few tasks, and the stacks that need them."""
    rows = ((one.service, f"{one.running} of {one.wanted}", one.reason) for one in loss.services)
    needed = (shortfall for shortfall in loss.services if shortfall.dependents)
    lines = (f"Stacks that need {shortfall.service}: {', '.join(shortfall.dependents)}" for shortfall in needed)
    return "\n".join((table(("SERVICE", "RUNNING", "REASON"), rows), *lines))


def node_loss_text(loss: NodeLossView, now: Instant) -> str:
    """Format the predicted effect of a node failure, such as the tasks and volumes that would not recover."""
    lines = [f"If {loss.node} is lost:"]
    lines += [f"quorum: {loss.quorum}"] if loss.quorum else []
    lines += [f"ingress: {loss.ingress}"] if loss.ingress else []
    for cost in loss.sources:
        lines += _cost_lines(cost, now)
    for volume in loss.volumes:
        backup = f"last backed up {ago(volume.backed_up_at, now)}" if volume.backed_up_at else "no backup, so its data is lost"
        lines.append(f"volume {volume.name}: {backup}")
    lines += (*loss.mirrors, *loss.left_behind)
    lines.append(shortfall_table(loss) if loss.services else "No service would be left with fewer tasks.")
    return "\n".join(lines)


def loss_report_text(report: LossReportView, now: Instant) -> str:
    """Format what the loss of each node would cost, with the remedies."""
    blocks = []
    for node in report.nodes:
        lines = [line for cost in node.costs for line in _cost_lines(cost, now)]
        if not node.is_simulated:
            lines.append(f"To see whether its tasks fit on other nodes, run `stackd plan --without {node.node}`.")
        if not lines:
            lines.append("Its tasks start on other nodes.")
        blocks.append("\n  ".join((f"If {node.node} is lost:", *lines)))
    return "\n\n".join(blocks)


def _cost_lines(cost: LossCostView, now: Instant) -> list[str]:
    effect = cost.effect
    if cost.backed_up_at:
        effect += f"; last backed up {ago(cost.backed_up_at, now)}"
    elif cost.kind == "data":
        effect += ", and has no backup"
    return [f"{cost.kind}: {effect}", f"  remedy: {cost.remedy}"]
