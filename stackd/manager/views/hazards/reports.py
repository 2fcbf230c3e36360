"""The hazards of what runs, as warnings and as problems."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import chain

from stackd.api.views import KNOW, ProblemView, WarningView
from stackd.engine.state.view import View
from stackd.manager.views.hazards.finders import running_hazards
from stackd.manager.views.hazards.neighbours import Conflict, Neighbours
from stackd.spec.hazards import Hazard


def hazard_warnings(view: View, stacks: Iterable[str]) -> Iterator[WarningView]:
    """Yield the hazards of some stacks, and those that other stacks have because of them."""
    names = dict.fromkeys(stacks)
    own = ((stack, hazard) for stack in names for hazard in running_hazards(view, stack))
    conflicts = (conflict for conflict in Neighbours(view).conflicts() if conflict.stack in names or conflict.other in names)
    for stack, hazard in chain(own, _distinct_conflicts(conflicts)):
        yield WarningView(message=_describe(stack, hazard), hint=hazard.hint)


def hazard_problems(view: View) -> Iterator[ProblemView]:
    calls = {stack.name: (stack.name,) for stack in view.stacks.values()}
    own = ((stack, hazard) for stack, hazards in view.memoized(running_hazards, calls).items() for hazard in hazards)
    for stack, hazard in chain(own, _distinct_conflicts(Neighbours(view).conflicts())):
        what = _describe(stack, hazard)
        subject = stack or hazard.subject
        problem = ProblemView(level=KNOW, kind="hazard", code=hazard.code, subject=subject, stack=stack, what=what)
        yield problem.with_choices(*hazard.choices)


def _distinct_conflicts(conflicts: Iterable[Conflict]) -> Iterable[tuple[str, Hazard]]:
    return {(stack, hazard.message): (stack, hazard) for hazard, stack, _ in conflicts}.values()


def _describe(stack: str, hazard: Hazard) -> str:
    return f"{stack}: {hazard.message}" if stack else hazard.message
