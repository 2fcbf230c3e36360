"""The announcements of `self_heal`: when a stack's changes by hand are undone, or why they stay."""

from __future__ import annotations

from collections.abc import Iterator

from stackd.api.views import KNOW, ProblemView
from stackd.engine.outcome.healing import describe_plan
from stackd.engine.state.view import View
from stackd.manager.views.hints import undo_drift_step
from stackd.manager.views.releases.later_images import later_image_problem


def healing_problems(view: View) -> Iterator[ProblemView]:
    """Yield a problem for each stack that has a plan. A suspended source carries out none."""
    for stack in view.stacks.values():
        plan = stack.healing
        source = view.sources.get(stack.owner.source)
        if plan is None or source is None or source.suspension is not None:
            continue
        step = f"to keep the change, put it into {stack.owner.file}, or run `stackd source suspend {source.name}`"
        if plan.obstacle:
            kept = filter(None, (later_image_problem(view, stack.name, name) for name in plan.services))
            step = "; ".join(problem.next for problem in kept) or undo_drift_step(view, source.name, stack.name)
        yield ProblemView(
            level=KNOW,
            kind="by-hand",
            subject=stack.name,
            stack=stack.name,
            source=source.name,
            what=f"stack {stack.name} has changes by hand in {', '.join(plan.services)}",
            why=describe_plan(plan),
            next=step,
            expected=not plan.is_refused,
        )
