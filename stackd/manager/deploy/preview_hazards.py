"""Finds the hazards that a preview from `apply --preview` has only because the stack that it copies has them. No I/O."""

from __future__ import annotations

from collections.abc import Iterable

from stackd.engine.state.model.services import Stack
from stackd.engine.state.view import View
from stackd.manager.deploy.hazard_gate import HazardsByStack, would_be_recorded
from stackd.manager.views.hazards.definitions import running_definition
from stackd.manager.views.hazards.finders import hazards_of
from stackd.spec.hazards import Hazard


def inherited_hazards(view: View, previews: Iterable[str], in_files: HazardsByStack) -> dict[str, list[Hazard]]:
    """Return the hazards that each preview's original runs with. They are old, and so must block no pull request.

    Without a record of the original's files, all of `in_files` counts as old. Comparing values would tell them to a user who
    may deploy only previews.
    """
    inherited = {}
    for name in previews:
        original = _original_of(view, name)
        if original is None:
            continue
        unrecorded = (hazard for hazard in in_files.get(name, ()) if not would_be_recorded(original, hazard))
        of_files = (*(original.file_hazards or ()), *unrecorded)
        inherited[name] = [*of_files, *hazards_of(view, running_definition(view, original.name))]
    return inherited


def _original_of(view: View, preview: str) -> Stack | None:
    """Return the ordinary stack whose name a preview continues: `shop` for `shop-pr-7`."""
    name = preview
    while name := name.rpartition("-")[0]:
        stack = view.stacks.get(name)
        if stack is not None and stack.preview is None:
            return stack
    return None
