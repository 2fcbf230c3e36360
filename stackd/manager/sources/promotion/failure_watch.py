"""The leader's loop that stops a commit's promotion clock while the list of problems has a failure of that commit.

The engine notices failing services by itself. Responses are counted only in the leader's memory, and runs and ports are no part
of a service's health. See design/sources.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Mapping

from stackd.api.views import ACT, ProblemView, rfc3339
from stackd.base.time import SECOND, Clock, Instant
from stackd.engine.admit.inputs import ReportCandidate, ReportStackProblem
from stackd.engine.outcome.revisions import FAILURES, latest_revision
from stackd.engine.slots.slots import is_live
from stackd.engine.state.model import Revision, Service, Source, Stack
from stackd.engine.state.model.promotion_candidates import Candidate
from stackd.engine.state.releases.staged_users import judged_users
from stackd.engine.state.routes.lookups import routes_of
from stackd.engine.state.sources.stack_promotion import candidates_of, stack_offer, upstream_of
from stackd.engine.state.view import View
from stackd.ingress.traffic import STATUS_CLASSES
from stackd.manager.core.controller import Controller
from stackd.manager.core.ingress_activity import SAMPLE_NS, IngressActivity, total_of
from stackd.manager.core.writer import Writer
from stackd.manager.views.contained import ContainedViews
from stackd.manager.views.problem_list import current_problems
from stackd.manager.views.routes.traffic import SERVER_ERRORS
from stackd.manager.views.services.ports import UNSERVED_PORT

CHECK_SECONDS = 2.0
MAX_BUSY_SHARE = 0.05
"""Largest share of its time that the leader of a large cluster spends on listing problems for promotions."""


class PromotionWatch:
    """Records the first problem of each commit or stack that waits for its promotion, and its end."""

    def __init__(self, writer: Writer, clock: Clock) -> None:
        self._writer = writer
        self._clock = clock
        self._failing_before: dict[str, frozenset[str]] = {}
        """The stacks that had a problem when each candidate began to wait, by its key."""
        self.controller = Controller("promotions", self.follow, (Revision, Source, Candidate))

    async def follow(self) -> None:
        """Compare the candidates with the list of problems, for as long as there are any."""
        while True:
            candidates, stacks = {one.id: one for one in _candidates(self._writer.view)}, list(_stacks(self._writer.view))
            waiting = {row.key for _, row in stacks if row.group}
            self._failing_before = {key: failing for key, failing in self._failing_before.items() if key in waiting}
            if not (candidates or stacks):
                return
            show, began = ContainedViews.of(self._writer), self._clock.now()
            problems, activity = current_problems(show, show.conditions()), self._writer.ingress_activity
            failures = [one for one in problems if is_release_failure(show.view, activity, one)]
            busy_seconds = (self._clock.now() - began) / SECOND
            for revision in candidates.values():
                problem = next((one.what for one in failures if one.stack in revision.stacks), "")
                if problem != revision.problem:
                    await self._writer.submit(ReportCandidate(revision=revision.id, problem=problem))
            by_stack = {one.stack: one.what for one in reversed(failures)}
            for name, row in stacks:
                if (problem := self._problem_of(name, row, by_stack)) != row.problem:
                    await self._writer.submit(ReportStackProblem(candidate=row.key, manifest=row.manifest, problem=problem))
            await asyncio.sleep(max(CHECK_SECONDS, busy_seconds / MAX_BUSY_SHARE))

    def _problem_of(self, name: str, row: Candidate, problems: Mapping[str, str]) -> str:
        """Return the problem of the upstream's stack `name`, or else a new one of a stack that needs it."""
        # After a change of leader, a recorded problem shows that the present ones may be the candidate's fault.
        old = self._failing_before.setdefault(row.key, frozenset(() if row.problem else problems))
        if name in problems:
            return problems[name]
        if problems.keys() <= old:
            return ""
        users = judged_users(self._writer.view, row, name.removeprefix(row.stack))
        return next((problems[user] for user in users if user in problems and user not in old), "")


def _candidates(view: View) -> Iterator[Revision]:
    """Yield the latest revision of each followed source, if it may yet be promoted."""
    for source in (one for one in view.sources.values() if one.after and stack_offer(view, one) is None):
        latest, own = latest_revision(view, source.after), latest_revision(view, source.name)
        if latest is not None and latest.state not in FAILURES and (own is None or own.label != latest.label):
            yield latest


def _stacks(view: View) -> Iterator[tuple[str, Candidate]]:
    """Yield the stacks that may yet be promoted by themselves, each with its name in the upstream."""
    for source in (one for one in view.sources.values() if stack_offer(view, one) is not None):
        suffix, rows = upstream_of(view, source).suffix, candidates_of(view, source.name).values()
        yield from ((row.stack + suffix, row) for row in rows if row.group or row.problem)


def is_release_failure(view: View, activity: IngressActivity, problem: ProblemView) -> bool:
    """Return True if a problem is a failure of a stack's tasks, responses or runs since the stack's last change. Some problems
    stay listed after the change that fixes them.
    """
    stack, service = view.stacks.get(problem.stack), view.service_named(problem.subject)
    if stack is None:
        return False
    if service is not None and problem.kind == SERVER_ERRORS:
        return _has_new_errors(view, activity, stack, service)  # even `expected` ones, which follow a needed stack's change
    if problem.expected:
        return False
    if service is not None and service.runs is not None and problem.kind.startswith("run-"):
        run = service.runs.last if problem.kind == "run-failed" else service.runs.current
        return run is not None and run.started_at >= stack.updated_at
    if problem.kind == "out-of-memory":
        return (problem.since or "") >= (rfc3339(stack.updated_at) or "")
    return problem.kind == UNSERVED_PORT or (problem.level == ACT and problem.kind in ("name", "unavailable"))


def _has_new_errors(view: View, activity: IngressActivity, stack: Stack, service: Service) -> bool:
    """Return True if most responses that can only come from a stack's present version are 5xx: those of its tasks or, because
    the proxy answers too and reports lag, those of its routes from a little after the rollout.
    """
    revision = view.revisions.get(stack.revision)
    rolled_out = revision.finished_at if revision is not None else stack.updated_at
    starts = {
        task.id: task.created_at if task.created_at >= stack.updated_at and task.spec == service.submitted.spec else rolled_out
        for task in view.each_task_of_service(service.id)
        if is_live(task) and task.id in activity.tasks
    }
    routes = (activity.routes.get(str(route)) for route in routes_of(view, service))
    of_tasks = total_of(activity.tasks[task].since(start) for task, start in starts.items() if start)
    of_routes = total_of(one.since(Instant(rolled_out + SAMPLE_NS)) for one in routes if one is not None and rolled_out)
    by_class = (counts[: len(STATUS_CLASSES)] for counts in (of_tasks, of_routes) if counts)
    return any(errors > sum(others) for *others, errors in by_class)
