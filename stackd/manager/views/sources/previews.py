"""Keeps the problems of pull requests' previews from counting as the cluster's. No I/O."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from msgspec.structs import replace

from stackd.api.views import KNOW, ProblemView
from stackd.engine.state.view import View


def forge_problems(view: View) -> Iterator[ProblemView]:
    """Yield a warning for each source whose pull requests can't be listed or commented on."""
    for status in view.source_statuses.values():
        if status.preview_error:
            yield ProblemView(
                level=KNOW,
                kind="news",
                subject=status.name,
                source=status.name,
                what=f"source {status.name} cannot list or comment on its pull requests",
                why=status.preview_error,
                effect="its previews keep running",
                next=f"if the token is at fault, run `stackd source previews {status.name} --token-file FILE`",
                expected=True,
            )


def mute_previews(view: View, problems: Iterable[ProblemView]) -> Iterator[ProblemView]:
    """Yield the problems, with those of previews as warnings that nobody is notified of."""
    origins = {source.name: source.preview_of for source in view.sources.values() if source.preview_of is not None}
    hosts = {host for origin in origins.values() for host in origin.hosts}
    for problem in problems:
        is_of_host = problem.subject in hosts and not (problem.stack or problem.source)
        if problem.source in origins:
            yield replace(_with_possible_steps(problem, origins[problem.source].parent), level=KNOW, expected=True)
        elif is_of_host:
            yield replace(problem, level=KNOW, expected=True)
        else:
            yield problem


def _with_possible_steps(problem: ProblemView, parent: str) -> ProblemView:
    """Adapt the steps for an ordinary source to a preview, which has its parent's settings and takes no user's images."""
    possible = [step for step in (problem.next, *problem.other_steps) if f"stackd sync {problem.source} --build" not in step]
    steps = [step.replace(f"stackd source update {problem.source} ", f"stackd source update {parent} ") for step in possible]
    return problem.with_remedies(*steps)
