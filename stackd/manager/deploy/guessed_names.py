"""Finds the stacks that `apply` would replace only because two repositories have a folder of the same name. No I/O."""

from __future__ import annotations

from stackd.api.control.service import ApplyRequest, PlanRequest, StackOrigin
from stackd.base.control_characters import escape_line
from stackd.engine.state.view import View
from stackd.spec.hazards import Hazard

MAX_REMOTES = 16
MAX_LENGTH = 256


def repositories_to_store(origin: StackOrigin) -> tuple[str, ...]:
    """Return what identifies a repository. Its path counts only without remotes, because CI jobs share one."""
    places = origin.remotes[:MAX_REMOTES] or (origin.checkout,)
    return tuple(map(_stored_form, places))


def _stored_form(place: str) -> str:
    return escape_line(place[:MAX_LENGTH])


def foreign_stacks(view: View, request: ApplyRequest | PlanRequest) -> dict[str, Hazard]:
    """Return a hazard for each guessed name whose stack was last applied from another repository, by the stack's name."""
    if request.adopt:
        return {}
    hazards = {}
    planned = {stack.name for stack in request.stacks}  # the caller may see these
    for origin in request.origins:
        if origin.stack not in planned or not origin.is_name_guessed:
            continue
        stack = view.stacks.get(origin.stack)
        if stack is None or stack.owner.source or not stack.repositories:
            continue
        ours = {_stored_form(place) for place in (origin.checkout, *origin.remotes)}
        if ours.isdisjoint(stack.repositories):
            hazards[stack.name] = Hazard(
                code="apply.other_repository",
                subject=stack.name,
                message=f"this would replace the stack {stack.name} of another repository ({stack.repositories[0]}), and take "
                "over its volumes: the name comes only from the file's path",
                choices=(
                    "to deploy a separate stack, add `name: NAME` to the file",
                    "if it is the same project, run `stackd apply` once with `--adopt`",
                ),
            )
    return hazards
