"""Says what a stack's last change has killed or undone. No notice affects health, and each ends with the next change."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from stackd.api.views import KNOW, ProblemView, WarningView, rfc3339
from stackd.api.views.problems import KILLED, OLDER_COMMIT, UNDONE_ROLLBACK
from stackd.base.time import DAY, SECOND, Instant
from stackd.engine.slots.slots import spec_of
from stackd.engine.state.model import Service, Stack
from stackd.engine.state.model.releases import Release
from stackd.engine.state.rollbacks import is_restored
from stackd.engine.state.services.executor_choice import chosen_executor
from stackd.engine.state.values.notices import GraceKill, ReturnedCode
from stackd.engine.state.view import View
from stackd.spec.stack import PROCESS

SHOWN_FOR_NS = DAY
"""Time after which a notice ends if nothing changes."""


def notice_problems(view: View, now: Instant) -> Iterator[ProblemView]:
    """Yield the notices of all stacks."""
    yield from _kills(view, view.services.values(), now)
    yield from _older_commits(stack for stack in view.stacks.values() if now - stack.updated_at < SHOWN_FOR_NS)
    for release in view.releases.values():
        if release.returned_code is not None and not release.replaced_at and now - release.created_at < SHOWN_FOR_NS:
            yield _undone_rollback(release, release.returned_code)


def kill_warning(view: View, service: Service, now: Instant) -> WarningView | None:
    return next(map(_as_warning, _kills(view, [service], now)), None)


def kill_warnings(view: View, stacks: Iterable[str], commit: str, now: Instant) -> Iterator[WarningView]:
    """Yield the kills in those of `stacks` that `commit` was the last to release."""
    for stack in sorted(stacks):
        for problem in _kills(view, view.services_of_stack(stack), now):
            release = _last_deployed(view, stack)
            if release is not None and release.label == commit:
                yield _as_warning(problem)


def older_commit_warnings(view: View, names: Iterable[str], revision: str) -> Iterator[WarningView]:
    """Yield a warning for each of the named stacks that `revision` has set back to an older commit."""
    stacks = filter(None, map(view.stacks.get, names))
    return map(_as_warning, _older_commits(stack for stack in stacks if stack.revision == revision))


def returned_code_warning(release: Release, code: ReturnedCode) -> WarningView:
    return _as_warning(_undone_rollback(release, code))


def _as_warning(problem: ProblemView) -> WarningView:
    return WarningView(message=f"{problem.what}: {problem.why}", hint=problem.next)


def _last_deployed(view: View, stack: str) -> Release | None:
    """Return a stack's last release that was no rollback."""
    return next((release for release in reversed(view.stored_releases(stack)) if not release.restores), None)


def _kills(view: View, services: Iterable[Service], now: Instant) -> Iterator[ProblemView]:
    for service in services:
        kill = service.grace_kill
        if kill is None or now - kill.at >= SHOWN_FOR_NS or _has_changed_since(view, service, kill):
            continue
        first_step, *other_steps = _advise_on_kill(view, service, kill)
        yield ProblemView(
            level=KNOW,
            kind=KILLED,
            subject=service.name,
            stack=service.stack,
            since=rfc3339(kill.at),
            what=f"a task of {service.name} was killed",
            why=f"it was still running after its stop_grace_period of {kill.period_ns / SECOND:g} s",
            next=first_step,
            other_steps=tuple(other_steps),
            expected=True,
        )


def _advise_on_kill(view: View, service: Service, kill: GraceKill) -> list[str]:
    """Return the remedies that a service's newest version lacks. `init` leads: no period helps against a lost signal."""
    spec = spec_of(view, service.submitted.spec)
    is_host_process = chosen_executor(service, spec) == PROCESS and spec.container.init is None  # it isn't PID 1
    steps = []
    if not spec.container.init and not is_host_process:
        steps.append("if the program ignores SIGTERM, as many do as PID 1, set `init: true`")
    if spec.container.stop_grace_ns <= kill.period_ns:
        minutes = kill.period_ns // (30 * SECOND) + 1
        steps.append(f"if it was finishing its work, set `stop_grace_period: {minutes}m` or more")
    return steps or ["change nothing, because the service's new tasks already have a longer period"]


def _has_changed_since(view: View, service: Service, kill: GraceKill) -> bool:
    """Return True if a service or its stack has moved on. A revert doesn't count, because it may follow within seconds."""
    release = _last_deployed(view, service.stack)
    if service.removing or (release is not None and release.created_at > kill.at):
        return True
    return service.submitted.spec_version > kill.spec_version and not is_restored(view, service)


def _undone_rollback(release: Release, code: ReturnedCode) -> ProblemView:
    services = ", ".join(code.services)
    if code.is_certain:
        what = f"{release.stack} gets back code that was rolled back"
        why = f"the build of {services} still has the changes of {code.commit[:12]} (release {code.release})"
    else:
        what = f"{release.stack} may get back code that was rolled back"
        why = f"the build of {services} could not be compared with {code.commit[:12]} (release {code.release})"
    return ProblemView(
        level=KNOW,
        kind=UNDONE_ROLLBACK,
        subject=release.stack,
        stack=release.stack,
        since=rfc3339(release.created_at),
        revision=release.label,
        what=what,
        why=why,
        next=f"if that is not intended, run `stackd rollback {release.stack}`, and revert those changes in git",
        expected=not code.is_certain,
    )


def _older_commits(stacks: Iterable[Stack]) -> Iterator[ProblemView]:
    for stack in stacks:
        commit = stack.applied_commit
        if commit is not None and commit.replaced:
            yield ProblemView(
                level=KNOW,
                kind=OLDER_COMMIT,
                subject=stack.name,
                stack=stack.name,
                since=rfc3339(stack.updated_at),
                what=f"{stack.name} was applied from an older commit",
                why=f"{commit.id} replaces the newer {commit.replaced}",
                next=f"if that is not intended, run `stackd apply` from {commit.replaced} again, or repeat its CI job",
                expected=True,
            )
