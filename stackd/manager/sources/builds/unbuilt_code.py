"""Warns that a commit has changed the code of a service, but not its image, because builds are off."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Container, Sequence

from stackd.api.views import WarningView
from stackd.engine.slots.slots import is_live
from stackd.engine.state.model import Revision, Service
from stackd.engine.state.sources.promotion import revisions_of
from stackd.engine.state.values import PushedImage
from stackd.engine.state.view import View
from stackd.gitops.snapshot import ChangedCode, SourceSnapshot
from stackd.images.reference import normalize_image_name
from stackd.spec.stack import TaskSpec
from stackd.spec.stack.image_pin import pin_of


async def unbuilt_code_warnings(view: View, source: str, snapshot: SourceSnapshot, stacks: Container[str]) -> list[WarningView]:
    """Return a warning for each image in `stacks` whose code has changed since the source's previous commit, while its services
    still run the same build. There is none until the commit of `snapshot` is deployed.
    """
    if snapshot.code_changed_since is None:
        return []
    history = [row for row in revisions_of(view, source) if row.kind.moves_source]
    labels = [row.label for row in history]
    place = labels.index(snapshot.label) if snapshot.label in labels else 0
    if place == 0:
        return []
    previous = history[place - 1]
    own = history[place]
    unbuilt: dict[str, dict[str, ChangedCode]] = defaultdict(dict)
    for change in await snapshot.code_changed_since(previous.label):
        if change.stack not in stacks or change.stack in own.left:
            continue
        service = view.service_named(f"{change.stack}_{change.service}")
        before = _spec_in(view, previous, change)
        if service is not None and before is not None and _runs_same_build(view, service, before, own):
            unbuilt[before.container.image][service.name] = change
    return [_warning(view, image, changes) for image, changes in unbuilt.items()]


def _spec_in(view: View, revision: Revision, change: ChangedCode) -> TaskSpec | None:
    for manifest in filter(None, map(view.manifests.get, revision.manifests)):
        for service in manifest.stack.services:
            if (manifest.stack.name, service.name) == (change.stack, change.service):
                row = view.specs.get(service.spec)
                return row.spec if row is not None else None
    return None


def _runs_same_build(view: View, service: Service, before: TaskSpec, own: Revision) -> bool:
    """Return True unless a service has got another build than that of `before`, with the revision `own` or since."""
    row = view.specs.get(service.submitted.spec)
    if row is None or row.spec.container.image != before.container.image:
        return False
    if pin_of(before).difference(pin_of(row.spec)) is not None:
        return False
    pushed = _pushed_image(view, before.container.image)
    if pushed is None:
        return True
    tasks = list(view.each_task_of_service(service.id))
    has_run_before = any(pushed.pushed_at <= task.created_at < own.created_at for task in tasks)
    has_older_tasks = any(is_live(task) and task.created_at < pushed.pushed_at for task in tasks)
    return has_run_before or has_older_tasks


def _has_local_image(view: View, name: str) -> bool:
    service = view.service_named(name)
    row = view.specs.get(service.submitted.spec) if service is not None else None
    return row is not None and bool(row.spec.container.local_ids)


def _pushed_image(view: View, image: str) -> PushedImage | None:
    images = view.cluster.images if view.cluster is not None else ()
    return next((pushed for pushed in images if pushed.name == normalize_image_name(image)), None)


def _warning(view: View, image: str, changes: dict[str, ChangedCode]) -> WarningView:
    services = sorted(changes)
    paths = sorted({path for change in changes.values() for path in change.paths})
    message = (
        f"the commit changes code of {', '.join(services)} ({_describe(paths)}), but {image} is still the earlier build: "
        "builds are off for this stack"
    )
    if _pushed_image(view, image) is not None:
        hint = f"build the image, then run `stackd image push {image}` and `stackd restart {' '.join(services)}`"
    elif _has_local_image(view, services[0]):
        hint = f"build the image on its nodes, then run `stackd service update --override --image {image} {services[0]}`"
    else:
        hint = "build the image under a new tag, and commit that tag with `stackd image set`"
    return WarningView(message=message, hint=f"set `build: true` in .stackd.yaml; or {hint}")


def _describe(paths: Sequence[str]) -> str:
    first = paths[0] if paths[0].isprintable() else ascii(paths[0])
    return first if len(paths) == 1 else f"{first} and {len(paths) - 1} more"
