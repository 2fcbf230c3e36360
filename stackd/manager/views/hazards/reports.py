"""The hazards of what runs, as warnings and as problems."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from stackd.api.views import KNOW, ProblemView, WarningView
from stackd.engine.state.view import View
from stackd.manager.views.hazards.finders import running_hazards


def hazard_warnings(view: View, stacks: Iterable[str]) -> Iterator[WarningView]:
    for stack in stacks:
        for hazard in running_hazards(view, stack):
            yield WarningView(message=f"{stack}: {hazard.message}", hint=hazard.hint)


def hazard_problems(view: View) -> Iterator[ProblemView]:
    calls = {stack.name: (stack.name,) for stack in view.stacks.values()}
    for stack, hazards in view.memoized(running_hazards, calls).items():
        for hazard in hazards:
            what = f"{stack}: {hazard.message}"
            yield ProblemView(
                level=KNOW, kind="hazard", code=hazard.code, subject=stack, stack=stack, what=what, next=hazard.hint
            )
