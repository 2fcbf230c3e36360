"""Decides which of a project's missing folders a node may create (design/volumes). Pure."""

from __future__ import annotations

from stackd.engine.state.model import Service
from stackd.engine.state.view import View


def creatable_folders(view: View, service: Service) -> tuple[str, ...]:
    """Return the service's `new_folders` that no node has had. An empty one would hide that its data is lost, or elsewhere."""
    return tuple(path for path in service.settings.new_folders if not any(copy.since for copy in view.copies_of(path)))
