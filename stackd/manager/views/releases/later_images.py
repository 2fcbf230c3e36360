"""The services whose defined image doesn't start, because their data has left it behind (design/releases)."""

from __future__ import annotations

from collections.abc import Collection, Iterator

from stackd.api.views import ACT, KNOW, ProblemView, WarningView
from stackd.engine.slots.slots import spec_of
from stackd.engine.slots.volumes.data_guard import describe_later_images, later_images, later_writes, returning_service
from stackd.engine.state.model import Service
from stackd.engine.state.model.manifest import ServiceManifest
from stackd.engine.state.releases.history import current_manifest, current_release
from stackd.engine.state.sources.ownership import source_of
from stackd.engine.state.view import View
from stackd.engine.state.volumes.copies import awaits_request
from stackd.manager.views.hazards.later_images import LATER_DATA, way_back


def later_image_problems(view: View) -> Iterator[ProblemView]:
    for record in view.data_writers.values():
        if problem := later_image_problem(view, record.stack, record.service):
            yield problem


def kept_image_problems(view: View, stacks: Collection[str]) -> list[ProblemView]:
    """Return the problems of the services in `stacks` that a sync leaves as they are."""
    wanted = set(stacks)
    records = (record for record in view.data_writers.values() if record.stack in wanted)
    problems = (later_image_problem(view, record.stack, record.service) for record in records)
    return [problem for problem in problems if problem is not None and problem.kind == "by-hand"]


def later_image_problem(view: View, stack: str, name: str) -> ProblemView | None:
    """Return the problem of a service that a restored cluster doesn't start, or that a sync leaves as it is."""
    if name not in view.data_writers:
        return None
    service = view.service_named(name)
    if service is not None and awaits_request(view, service):
        return _restored_problem(view, service)
    if (service is None or service.override) and source_of(view, stack):
        return _drift_problem(view, stack, name)
    return None


def _restored_problem(view: View, service: Service) -> ProblemView | None:
    spec = spec_of(view, service.spec)
    writes = later_images(view, service, spec)
    if not writes:
        return None
    source = source_of(view, service.stack)
    deploy = "push it to git" if source else "put it into the stack file, and run `stackd apply`"
    return ProblemView(
        level=ACT,
        kind="volume",
        code=LATER_DATA,
        subject=service.name,
        stack=service.stack,
        source=source,
        what=f"{service.name} doesn't start {spec.container.image}, which is from before the cluster was restored",
        why=describe_later_images(writes),
        effect="a later task that still runs is left alone, but the cluster doesn't route to it or restart it",
        next=f"to go on with the later image, {deploy}; {way_back(view, service, spec.container.image)}",
        remind_daily=True,
    )


def _drift_problem(view: View, stack: str, name: str) -> ProblemView | None:
    manifest = current_manifest(view, stack)
    release = current_release(view, stack)
    wanted = _definition_of(view, stack, name)
    if manifest is None or release is None or wanted is None:
        return None
    service = returning_service(view, stack, wanted)
    spec = spec_of(view, wanted.spec)
    writes = later_images(view, service, spec)
    if not writes:
        return None
    back = way_back(view, service, spec.container.image)
    if service.removing:
        back = f"to start {spec.container.image} on that data, run `stackd rollback {stack} --to {release.number}`"
    return ProblemView(
        level=KNOW,
        kind="by-hand",
        code=LATER_DATA,
        subject=name,
        stack=stack,
        source=manifest.owner.source,
        what=f"{name} was changed by hand",
        why=f"a sync doesn't return {name} to {spec.container.image}, because {describe_later_images(writes)}",
        next=f"to go on with the later image, put it into {manifest.owner.file}; {back}",
        expected=True,
    )


def sync_warning(view: View, service: Service) -> WarningView | None:
    """Return what a sync says when it undoes a change by hand with which a service has opened its data."""
    if not service.override or service.removing or (wanted := _definition_of(view, service.stack, service.name)) is None:
        return None
    names = sorted({write.copy.name for write in later_writes(view, service, spec_of(view, wanted.spec))})
    if not names:
        return None
    message = f"the change by hand to {service.name} is undone, but not what it has written to its data ({', '.join(names)})"
    return WarningView(message=message, hint="to keep such a change, commit it before the next sync")


def _definition_of(view: View, stack: str, name: str) -> ServiceManifest | None:
    manifest = current_manifest(view, stack)
    services = manifest.services if manifest is not None else ()
    return next((wanted for wanted in services if view.full_service_name(stack, wanted.name) == name), None)
