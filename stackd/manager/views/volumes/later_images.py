"""The services whose defined image doesn't start, because their data has left it behind (design/releases)."""

from __future__ import annotations

import shlex
from collections.abc import Iterator

from stackd.api.views import ACT, ProblemView
from stackd.engine.slots.slots import spec_of
from stackd.engine.slots.volumes.data_guard import describe_later_images, later_images
from stackd.engine.state.model import Service
from stackd.engine.state.sources.ownership import source_of
from stackd.engine.state.view import View
from stackd.engine.state.volumes.copies import awaits_request

LATER_DATA = "volume.later_data"


def later_image_problems(view: View) -> Iterator[ProblemView]:
    for record in view.data_writers.values():
        if problem := later_image_problem(view, record.stack, record.service):
            yield problem


def later_image_problem(view: View, stack: str, name: str) -> ProblemView | None:
    """Return the problem of a service that a restored cluster doesn't start, or that a sync leaves as it is."""
    if name not in view.data_writers:
        return None
    service = view.service_named(name)
    if service is not None and awaits_request(view, service):
        return _restored_problem(view, service)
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


def way_back(view: View, service: Service, image: str) -> str:
    """Return the way to ask for an image although later code has opened the data."""
    override = " --override" if source_of(view, service.stack) else ""
    return f"to start {image} on that data, run `stackd service update {service.name} --image {shlex.quote(image)}{override}`"
