"""Keeps the builds that stackd 1.3 recorded without their bases, so that an upgrade builds nothing (design/084). No I/O."""

from __future__ import annotations

from dataclasses import replace

from msgspec import structs

from stackd.base.levels import field_level
from stackd.engine.state.model.builds import build_key
from stackd.engine.state.view import View
from stackd.gitops.snapshot import SourceSnapshot
from stackd.spec.builds.recipe import BuildRecipe, own_inputs, unbuilt_inputs, unbuilt_name, with_built_image
from stackd.spec.load import LoadedStack


def with_earlier_builds(view: View, source: str, snapshot: SourceSnapshot) -> SourceSnapshot:
    """Return a commit whose stacks name such builds, until the first commit after the upgrade of all managers."""
    status = view.source_statuses.get(source)
    if status is None or view.cluster is None or not any(_has_bases(stack) for stack in snapshot.stacks if stack.recipes):
        return snapshot
    if status.seen != snapshot.label and view.cluster.feature_level >= field_level(BuildRecipe, "bases"):
        return snapshot
    return replace(snapshot, stacks=tuple(_as_recorded(view, source, stack) for stack in snapshot.stacks))


def _has_bases(stack: LoadedStack) -> bool:
    return any(recipe.bases for recipe in stack.recipes.values())


def _as_recorded(view: View, source: str, stack: LoadedStack) -> LoadedStack:
    if not _has_bases(stack) or any(build.additional_contexts for build in stack.builds.values()):
        return stack
    recipes = {}
    services = []
    for service in stack.spec.services:
        inputs = unbuilt_inputs(service.task.container.image)
        if inputs in stack.recipes:
            known = view.builds.get(build_key(source, stack.spec.name, own_inputs(inputs)))
            if known is None or not known.is_current:
                return stack
            recipes[known.inputs] = structs.replace(stack.recipes[inputs], bases=())
            service = with_built_image(service, unbuilt_name(stack.spec.name, known.inputs))
        services.append(service)
    return replace(stack, spec=structs.replace(stack.spec, services=tuple(services)), recipes=recipes)
