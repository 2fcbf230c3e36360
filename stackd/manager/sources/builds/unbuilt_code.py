"""Finds the services whose code a commit changes, while nothing builds it and the commit names no other image."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence

from stackd.engine.state.model import Revision
from stackd.engine.state.sources.promotion import revisions_of
from stackd.engine.state.view import View
from stackd.gitops.snapshot import ChangedCode, SourceSnapshot
from stackd.spec.hazards import Hazard
from stackd.spec.load import LoadedStack

UNBUILT = "source.code.unbuilt"


async def unbuilt_code_hazards(view: View, source: str, snapshot: SourceSnapshot) -> dict[str, list[Hazard]]:
    """Return the hazards by stack. Each stack is compared with the last commit that it has got, so a stop lasts."""
    hazards: dict[str, list[Hazard]] = defaultdict(list)
    undecided = [stack for stack in snapshot.stacks if stack.builds and _is_undecided(stack, snapshot)]
    if not undecided or snapshot.code_changed_since is None:
        return hazards
    newest_first = [revision for revision in reversed(revisions_of(view, source)) if revision.kind.moves_source]
    for stack in undecided:
        name = stack.spec.name
        deployed = next((revision for revision in newest_first if name not in revision.left), None)
        if deployed is None or deployed.label == snapshot.label:
            continue
        images = {service.name: service.task.container.image for service in stack.spec.services}
        for change in await snapshot.code_changed_since(deployed.label):
            if change.stack == name and images.get(change.service) == _image_in(view, deployed, change):
                hazards[name].append(_hazard(change))
    return hazards


def _is_undecided(stack: LoadedStack, snapshot: SourceSnapshot) -> bool:
    return snapshot.settings.rules_for(stack.spec.name, stack.file).builds is None


def _image_in(view: View, revision: Revision, change: ChangedCode) -> str:
    """Return the image that a service has in a revision, or "" if it isn't there."""
    for manifest in filter(None, map(view.manifests.get, revision.manifests)):
        if manifest.stack.name != change.stack:
            continue
        for service in manifest.stack.services:
            if service.name == change.service and (row := view.specs.get(service.spec)) is not None:
                return row.spec.container.image
    return ""


def _hazard(change: ChangedCode) -> Hazard:
    return Hazard(
        code=UNBUILT,
        subject=change.service,
        message=f"the commit changes code of {change.service} ({_describe(change.paths)}), but nothing builds it",
        choices=(
            "write `build: true` in .stackd.yaml to build it",
            "write `build: false` if something else builds it",
            "commit a new tag with `stackd image set`",
        ),
        key=f"services.{change.service}.build",
    )


def _describe(paths: Sequence[str]) -> str:
    first = paths[0] if paths[0].isprintable() else ascii(paths[0])
    return first if len(paths) == 1 else f"{first} and {len(paths) - 1} more"
