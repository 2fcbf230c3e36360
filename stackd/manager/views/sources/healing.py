"""The announcements of `self_heal`: when a stack's changes by hand are undone, or why they stay."""

from __future__ import annotations

from collections.abc import Iterator

from stackd.api.views import KNOW, ProblemView
from stackd.engine.outcome.healing import describe_plan
from stackd.engine.state.view import View
from stackd.manager.views.releases.later_images import later_image_problem
from stackd.manager.views.releases.manual_changes import with_undo_step


def healing_problems(view: View) -> Iterator[ProblemView]:
    """Yield a problem for each stack that has a plan. A suspended source carries out none."""
    for stack in view.stacks.values():
        plan = stack.healing
        source = view.sources.get(stack.owner.source)
        if plan is None or source is None or source.suspension is not None:
            continue
        problem = ProblemView(
            level=KNOW,
            kind="by-hand",
            subject=stack.name,
            stack=stack.name,
            source=source.name,
            what=f"stack {stack.name} has changes by hand in {', '.join(plan.services)}",
            why=describe_plan(plan),
            expected=not plan.is_refused,
        )
        if not plan.obstacle:
            step = f"to keep the change, put it into {stack.owner.file}, or run `stackd source suspend {source.name}`"
            yield problem.with_remedies(step)
        elif kept := list(filter(None, (later_image_problem(view, stack.name, name) for name in plan.services))):
            yield problem.with_remedies("; ".join(found.next for found in kept))
        else:
            yield with_undo_step(view, problem)
