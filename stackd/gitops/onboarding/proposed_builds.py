"""Decides for which stacks `stackd import repo` turns builds on."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import replace

from stackd.base.errors import StackdError
from stackd.gitops.onboarding.stack_needs import StackNeeds, needs_of_stacks
from stackd.gitops.reader import StackReader
from stackd.gitops.settings.file import DeployRules, SourceSettings
from stackd.gitops.snapshot import SourceTree
from stackd.spec.load_context import SWARM_DIALECT


def with_builds(
    settings: SourceSettings, tree: SourceTree, root_name: str, variables_in: Callable[[str], Mapping[str, str]]
) -> SourceSettings:
    """Return proposed settings with `build: true` if a stack needs that, and with `build: false` for the others."""
    if not _mentions_builds(tree):
        return settings
    building = replace(settings, top=replace(settings.top, builds=True))
    files = StackReader({}, settings=settings).read(tree, root_name).files
    variables = {file.folder: variables_in(file.folder) for file in files}
    stacks = [stack for stack in needs_of_stacks(files, tree, building, variables) if stack.stack.builds]
    exceptions = [stack.spec.name for stack in stacks if stack.build_errors or _has_pipeline(stack)]
    if not stacks:
        return settings
    if len(exceptions) == len(stacks):
        return replace(settings, top=replace(settings.top, builds=False))
    rules = {name: replace(settings.stacks.get(name, DeployRules()), builds=False) for name in exceptions}
    return replace(building, stacks={**settings.stacks, **rules})


def _mentions_builds(tree: SourceTree) -> bool:
    for path in tree.paths():
        with suppress(StackdError):
            if b"build" in tree.files("").text(path):
                return True
    return False


def _has_pipeline(stack: StackNeeds) -> bool:
    """Return True for a Swarm stack whose images are in a registry. Swarm never builds, so something else does."""
    return stack.stack.dialect == SWARM_DIALECT and all("/" in image.name for image in stack.images)
