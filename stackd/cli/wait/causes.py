"""Chooses what a waiting command prints about the problems of its services, so that each cause appears once. No I/O."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace

from stackd.api.views import ProblemView, ServiceView
from stackd.base.formatting import format_binary_size, without_numbers
from stackd.cli.core.errors import RolloutError
from stackd.cli.core.width import wrap
from stackd.cli.render.problems import evidence_lines, sentence
from stackd.cli.wait.verdict import FAILURES, RolloutResult, ServiceVerdict, canary_phase

REPORTS_PER_CAUSE = 3
"""Number of times that one cause is printed with new log lines. More would be a copy of the log."""


class CauseReporter:
    """Remembers the causes and the lines of evidence that have been printed for each service."""

    def __init__(self) -> None:
        self._reports: Counter[tuple[object, ...]] = Counter()
        self._lines: defaultdict[str, set[str]] = defaultdict(set)

    def news(self, verdicts: Iterable[ServiceVerdict]) -> Iterator[str]:
        """Yield a block of text for each service whose problem has a new cause or new evidence."""
        for verdict in verdicts:
            problem, seen = verdict.problem, self._lines[verdict.name]
            if verdict.is_starting:
                continue
            if problem is None or verdict.result in (RolloutResult.CONVERGED, RolloutResult.SUPERSEDED):
                continue
            cause = verdict.name, problem.exit_code, without_numbers(problem.why), without_numbers(problem.failed_check)
            lines = [line for line in problem.evidence if without_numbers(line) not in seen]
            is_new = _is_explained(verdict) and not self._reports[cause]
            if not (is_new or (lines and self._reports[cause] < REPORTS_PER_CAUSE)):
                continue
            self._reports[cause] += 1
            seen.update(map(without_numbers, lines))
            hint = [wrap(f"  hint: {problem.next}")] if is_new and problem.next else []
            if hint and problem.other_steps:
                hint.append(f"  more: `stackd why {verdict.name}`")
            if is_new and problem.expected and problem.effect:  # nothing has failed yet, so say how long the wait can last
                hint.insert(0, wrap(f"  now: {problem.effect}"))
            yield "\n".join(
                (wrap(sentence(problem)) if is_new else f"{problem.task or verdict.name}:", *evidence_lines(lines), *hint)
            )

    def withheld(self, verdicts: Iterable[ServiceVerdict]) -> Iterator[str]:
        """Yield the causes of the services that are still starting, for a command that waits no longer."""
        return self.news(replace(verdict, is_starting=False) for verdict in verdicts if verdict.is_starting)

    def remaining(self, error: RolloutError) -> Iterator[str]:
        """Yield the log lines of a failure that haven't been printed, such as those of a task that a revert has removed."""
        seen = {line for lines in self._lines.values() for line in lines}
        logs = [(one.task or one.subject, one.evidence) for one in error.problems]
        for task, log in (*logs, *((one.task, one.last_lines) for one in error.evidence)):
            if lines := [line for line in log if without_numbers(line) not in seen]:
                seen.update(map(without_numbers, lines))
                yield "\n".join((f"{task}:", *evidence_lines(lines)))


def without_causes(verdicts: Iterable[ServiceVerdict]) -> list[ServiceVerdict]:
    """Shorten the reasons that `CauseReporter` or the command's error prints, so that progress lines don't repeat them."""

    def reason(one: ServiceVerdict) -> str:
        if one.result in FAILURES:
            return ""
        if one.problem and one.is_starting and one.problem.kind == "ready":
            return f"{one.problem.task} is starting"
        if one.problem and one.is_starting and one.problem.kind == "port":
            return f"{one.problem.task} is starting: {one.problem.why}"
        return one.problem.what if one.problem and _is_explained(one) else one.reason

    return [replace(one, reason=reason(one)) for one in verdicts]


def phases_of(services: Sequence[ServiceView], verdicts: Iterable[ServiceVerdict]) -> dict[str, str]:
    """Return a phase for each service whose progress line changes all the time without any news, by name."""
    phases = {}
    for service in services:
        is_new = service.health == "progressing" and not (service.rollout or service.running or service.waits_for)
        if service.watched_seconds:
            phases[service.name] = f"watching {service.spec_digest}"
        elif is_new and len(services) > 1:  # a line for every step of each would push the first cause off the screen
            phases[service.name] = "starting"
        elif phase := canary_phase(service):
            phases[service.name] = phase
    for verdict in verdicts:
        if verdict.problem and verdict.problem.kind == "failing" and _is_explained(verdict):
            phases[verdict.name] = "restarting"
    return phases


def quote_log(error: RolloutError) -> str:
    """Format the end of a failure's log as a suffix for its message, or return "" if there is none."""
    parts = []
    for problem in error.problems:
        log = problem.evidence[:-1] if problem.failed_check else problem.evidence
        parts += [f'its log ends with "{log[-1]}"'] if log else []
        parts += [f'its health check says "{problem.failed_check}"'] if problem.failed_check else []
    parts = parts or [f'its log ends with "{one.last_lines[-1]}"' for one in error.evidence if one.last_lines]
    return f" ({'; '.join(parts)})" if parts else ""


def describe_exit(problem: ProblemView | None) -> str:
    """Format what a task's log doesn't say about its end as a suffix for an error message, or return ""."""
    if problem is None:
        return ""
    parts = ["it exited with code 0"] if problem.exit_code == 0 and problem.kind in ("failing", "unavailable") else []
    parts += [f"its memory limit is {format_binary_size(problem.memory_limit_bytes)}"] if problem.memory_limit_bytes else []
    return f" ({'; '.join(parts)})" if parts else ""


def _is_explained(verdict: ServiceVerdict) -> bool:
    """Return True if a service is still awaited, and one of its tasks shows why."""
    problem = verdict.problem
    if verdict.result is not RolloutResult.WAITING or problem is None or not problem.task or problem.kind == "rolled-back":
        return False
    return problem.kind != "starting" or bool(problem.evidence)
