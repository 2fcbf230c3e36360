"""`stackd why`: show problems with all their remedies, why a task isn't running, and its history."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import click
from msgspec.structs import replace

from stackd.api.control.service import STATUS
from stackd.api.control.why import WHY, StepView, WaitingView, WhyRequest, WhyView
from stackd.api.rpc.method import Empty
from stackd.api.views import ProblemView, StatusView
from stackd.base.errors import StackdError
from stackd.base.time import Instant
from stackd.cli.commands.services.why_at import explain_moment, format_moment
from stackd.cli.core.invocation import Invocation, pass_invocation
from stackd.cli.core.options import example, host_option, output_option
from stackd.cli.core.time_options import SINCE, PastTime, time_range
from stackd.cli.core.width import wrap
from stackd.cli.render.formats import document, list_document, table
from stackd.cli.render.humanize import SHORT_ID, ago, count
from stackd.cli.render.image_labels import with_image_labels
from stackd.cli.render.problems import problem_lines
from stackd.cli.targets import complete_target, fetch_each
from stackd.redaction.plan_words import reason_in_words

NODES_SHOWN = 20
"""Maximum number of nodes that `stackd why` lists as unable to run a pending task. Those closest to qualifying come first. `-o
json` includes all nodes.
"""


@click.command(
    epilog=example("stackd why shop", "stackd why shop_web.3", "stackd why shop_web --at 03:00", "stackd why shop_web -o json")
)
@click.argument("name", metavar="SERVICE|TASK", shell_complete=complete_target)
@click.option("--at", type=SINCE, help="Sum up the time around 03:00 (UTC), 2h ago or 2026-05-01T03:00:00+02:00.")
@output_option("table", "json")
@host_option
@pass_invocation
def why(invocation: Invocation, name: str, at: PastTime | None) -> None:
    """Explain the state of a stack, service or task.

    For a pending task, shows why each node was rejected and the smallest change that would let it run. For other tasks, shows
    why they were started, restarted, moved or replaced.

    Problems are shown with all their remedies. You can also name a source or a node that has a problem.

    With --at, shows what changed and failed at least 15 minutes before and after a time in the last 30 days: releases, events,
    restarts, usage, and slow and failed requests.
    """
    if at is not None:
        with invocation.daemon() as daemon:
            moment = explain_moment(daemon, name, time_range(at, None, invocation.now())[0])
        click.echo(document("Moment", moment) if invocation.as_json else format_moment(moment))
        return
    with invocation.daemon() as daemon:
        status = daemon.call(STATUS, Empty())
        try:
            found, target = fetch_each(daemon, name, lambda one: daemon.call(WHY, WhyRequest(name=one)), by_task=True)
        except StackdError as error:
            if error.code != "service.unknown" or not _problems_about(status, {name}):
                raise
            found, target = [], None
    names = {name, *(explained.service for explained in found)}
    if target is not None:
        names.add(target.name)
    problems = _problems_about(status, names)
    if not invocation.as_json:
        click.echo(_format_all(*with_image_labels(invocation, (found, problems)), invocation.now()))
    elif not found:
        click.echo(list_document("ProblemList", problems))
    else:
        click.echo(list_document("WhyList", found) if target and target.is_stack else document("Why", found[0]))


def _problems_about(status: StatusView, names: set[str]) -> list[ProblemView]:
    """Return the problems of the named objects, of the sources of named stacks, and of the failed releases behind them."""
    problems = status.problems or ()
    sources = {stack.source for stack in status.stacks if stack.source and stack.name in names}
    own = {problem for problem in problems if not names.isdisjoint(filter(None, (problem.subject, problem.stack)))}
    own.update(problem for problem in problems if problem.source in sources and not problem.stack)
    failures = {problem.failure for problem in own if problem.failure}
    return [problem for problem in problems if problem in own or (problem.failure in failures and not problem.is_consequence)]


def _format_all(found: Sequence[WhyView], problems: Sequence[ProblemView], now: Instant) -> str:
    """Format each problem once. That of a service is taken from the status, where it also describes its failed release."""
    listed = {(problem.kind, problem.subject): problem for problem in reversed(problems)}
    covered = set()
    blocks = []
    for explained in found:
        if (own := explained.problem) is not None:
            explained = replace(explained, problem=listed.get((own.kind, own.subject), own))
        covered |= {(problem.kind, problem.subject) for problem in (own, *explained.warnings) if problem is not None}
        blocks.append(format_why(explained, now))
    others = [problem for problem in problems if (problem.kind, problem.subject) not in covered]
    return "\n\n".join((*(problem_lines(problem, now, with_others=True) for problem in others), *blocks))


def format_why(found: WhyView, now: Instant) -> str:
    """Format the output of `stackd why` for a service or task: its current state or problem, the reasons that the scheduler
    rejected each node for pending tasks, then the history of its tasks.
    """
    blocks = [problem_lines(found.problem, now, with_others=True) if found.problem is not None else found.sentence]
    blocks += [problem_lines(one, now, with_others=True) for one in found.warnings]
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
    reason = reason_in_words(one.why)
    return f"{reason} ({change})" if change else reason
