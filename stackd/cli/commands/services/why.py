"""`stackd why`: explain why a task isn't running, and show its history."""

from __future__ import annotations

from collections.abc import Iterator

import click

from stackd.api.control.why import WHY, StepView, WaitingView, WhyRequest, WhyView
from stackd.base.time import Instant
from stackd.cli.core.invocation import Invocation, pass_invocation
from stackd.cli.core.options import example, host_option, output_option
from stackd.cli.core.width import wrap
from stackd.cli.render.formats import document, list_document, table
from stackd.cli.render.humanize import SHORT_ID, ago, count
from stackd.cli.render.image_labels import with_image_labels
from stackd.cli.render.problems import problem_lines
from stackd.cli.targets import complete_target, fetch_each

NODES_SHOWN = 20
"""Maximum number of nodes that `stackd why` lists as unable to run a pending task. Those closest to qualifying come first. `-o
json` includes all nodes.
"""


@click.command(epilog=example("stackd why shop_web", "stackd why shop_web.3", "stackd why shop_web -o json"))
@click.argument("name", metavar="SERVICE|TASK", shell_complete=complete_target)
@output_option("table", "json")
@host_option
@pass_invocation
def why(invocation: Invocation, name: str) -> None:
    """Explain the state of a stack, service or task.

    For a pending task, shows why each node was rejected and the smallest change that would let it run. For other tasks, shows
    why they were started, restarted, moved or replaced.
    """
    with invocation.daemon() as daemon:
        found, target = fetch_each(daemon, name, lambda one: daemon.call(WHY, WhyRequest(name=one)), by_task=True)
    if invocation.as_json:
        click.echo(list_document("WhyList", found) if target and target.is_stack else document("Why", found[0]))
    else:
        click.echo("\n\n".join(format_why(one, invocation.now()) for one in with_image_labels(invocation, found)))


def format_why(found: WhyView, now: Instant) -> str:
    """Format the output of `stackd why` for a service or task: its current state or problem, the reasons that the scheduler
    rejected each node for pending tasks, then the history of its tasks.
    """
    blocks = [problem_lines(found.problem, now) if found.problem is not None else found.sentence]
    blocks += [problem_lines(one, now) for one in found.warnings]
    printed_reason = found.problem.why if found.problem is not None else ""
    blocks += ["\n".join(_pending_task_lines(one, now, reason_printed=one.why == printed_reason)) for one in found.waiting]
    if found.steps:
        rows = [(one.task, f"{one.step}{_node_suffix(one)}", ago(one.at, now), _reason(one)) for one in found.steps]
        blocks.append(table(("TASK", "WHAT", "WHEN", "WHY"), rows))
    return wrap("\n\n".join(blocks))


def _pending_task_lines(one: WaitingView, now: Instant, *, reason_printed: bool) -> Iterator[str]:
    """Yield the lines that explain why a task can't be scheduled, with a table of the nodes that can't run it, closest to
    qualifying first. With `reason_printed`, omit the overall reason, which the caller has already shown.
    """
    more = f" and {one.more} more" if one.more else ""
    since = f" ({ago(one.since, now)})" if one.since else ""
    if more or not reason_printed:
        yield f"{one.task}{more}" if reason_printed else f"{one.task}{more}: {one.why}{since}"
    if one.nodes:
        rows = [(node.node, "; ".join(node.reasons) or "can run the task now", node.change) for node in one.nodes[:NODES_SHOWN]]
        yield table(("NODE", "WHY NOT", "WHAT WOULD HELP"), rows)
    if len(one.nodes) > NODES_SHOWN:
        yield f"and {count(len(one.nodes) - NODES_SHOWN, 'node')} more; use `-o json` to list all"


def _node_suffix(one: StepView) -> str:
    times = f", {one.times} times" if one.times > 1 else ""
    if one.step == "moved":
        return f" from {one.before} to {one.node}{times}"
    return f" on {one.node}{times}" if one.node else times


def _reason(one: StepView) -> str:
    change = " ".join(filter(None, (one.revision[:SHORT_ID], f"{one.file}:{one.line}" if one.file else "")))
    return f"{one.why} ({change})" if change else one.why
