"""Finds the built code that a person has rolled back, and that a commit would deploy again.

Any file of a build's context gives it another image, so the commits' files are compared, and not the images.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from itertools import pairwise
from typing import NamedTuple

from stackd.engine.state.model.releases import Release
from stackd.engine.state.values import SYSTEM
from stackd.engine.state.values.notices import ReturnedCode
from stackd.engine.state.view import View
from stackd.gitops.snapshot import SourceSnapshot
from stackd.spec.builds.recipe import is_built_name
from stackd.spec.stack import StackSpec


class _Rollback(NamedTuple):
    rejected: Release
    restored: Release


async def find_returned_code(view: View, snapshot: SourceSnapshot, stacks: Collection[str]) -> tuple[ReturnedCode, ...]:
    """Return the latest rollback that a commit undoes in each of `stacks`."""
    built = (stack.spec for stack in snapshot.stacks if stack.recipes and stack.spec.name in stacks)
    return tuple(filter(None, [await _returned_to(view, snapshot, stack) for stack in built]))


async def _returned_to(view: View, snapshot: SourceSnapshot, stack: StackSpec) -> ReturnedCode | None:
    history = view.stored_releases(stack.name)
    wanted = {service.name: service.task.container.image for service in stack.services}
    running = _running_images(view, stack)
    changing = {name for name, image in running.items() if is_built_name(wanted[name]) and wanted[name] != image}
    if not (history and changing):
        return None
    for rejected, restored in (*_service_rollbacks(view, history, running), *_stack_rollbacks(history)):
        bad = _built_images(view, rejected)
        good = _built_images(view, restored)
        services = sorted(name for name in changing.intersection(bad) if bad[name] not in (good.get(name), running[name]))
        if not services or rejected.label == snapshot.label:  # only a person deploys the same commit again
            continue
        is_kept: bool | None = all(wanted[name] == bad[name] for name in services)
        if not is_kept and snapshot.keeps_change is not None:
            is_kept = await snapshot.keeps_change(stack.name, restored.label, rejected.label)
        if is_kept is not False:
            return ReturnedCode(
                stack=stack.name,
                release=rejected.number,
                commit=rejected.label,
                services=tuple(services),
                is_certain=bool(is_kept),
            )
    return None


def _stack_rollbacks(history: Sequence[Release]) -> Iterator[_Rollback]:
    """Yield the rollbacks by people since the last deployment that has stayed, newest first."""
    is_undone = False
    for earlier, release in reversed(list(pairwise(history))):
        if not (release.restores or is_undone):
            return
        is_undone = bool(release.restores)
        goes_back = 0 < release.restores < (earlier.restores or earlier.number)
        if goes_back and release.principal != SYSTEM and earlier.number == release.number - 1:
            yield _Rollback(earlier, release)


def _service_rollbacks(view: View, history: Sequence[Release], running: Mapping[str, str]) -> Iterator[_Rollback]:
    """Yield a rollback for each service that a person has set back to the image of an earlier release."""
    *earlier, current = history
    for name, image in running.items():
        service = view.service_named(view.full_service_name(current.stack, name))
        if service is not None and service.override:
            same = [release for release in earlier if _built_images(view, release).get(name) == image]
            if same:
                yield _Rollback(current, same[-1])


def _running_images(view: View, stack: StackSpec) -> dict[str, str]:
    images = {}
    for wanted in stack.services:
        service = view.service_named(view.full_service_name(stack.name, wanted.name))
        if service is not None and (row := view.specs.get(service.submitted.spec)) is not None:
            images[wanted.name] = row.spec.container.image
    return images


def _built_images(view: View, release: Release) -> dict[str, str]:
    manifest = view.manifests.get(release.manifest)
    if manifest is None:
        return {}
    rows = {service.name: view.specs.get(service.spec) for service in manifest.stack.services}
    return {name: row.spec.container.image for name, row in rows.items() if row and is_built_name(row.spec.container.image)}
