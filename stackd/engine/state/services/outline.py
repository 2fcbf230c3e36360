"""A stored service as the rules for stack files see it. Read-only."""

from __future__ import annotations

from stackd.engine.state.model import Service
from stackd.engine.state.view import View
from stackd.spec.document import ServiceDocument


def outline_of(view: View, service: Service) -> ServiceDocument:
    """Return the parts of a service's file by which the defaults recognize its kind."""
    row = view.specs.get(service.spec)
    if row is None:
        raise LookupError(f"spec {service.spec} is not in the state")
    container = row.spec.container
    return ServiceDocument(
        name=service.name.removeprefix(f"{service.stack}_"),
        path="",
        image=container.image,
        entrypoint=container.entrypoint or (),
        command=container.command or (),
    )
