"""Conversion of stored records to public API views, with names instead of IDs and no secret content."""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from stackd.manager.core.status_summary import worst_health as worst_health
    from stackd.manager.views.contained import ContainedViews as ContainedViews
    from stackd.manager.views.nodes.listing import cluster_info_view as cluster_info_view
    from stackd.manager.views.nodes.listing import cluster_view as cluster_view
    from stackd.manager.views.nodes.listing import node_view as node_view
    from stackd.manager.views.nodes.listing import user_view as user_view
    from stackd.manager.views.releases.revisions import history as history
    from stackd.manager.views.releases.revisions import revision_view as revision_view
    from stackd.manager.views.replica_counts import desired_task_count as desired_task_count
    from stackd.manager.views.services.listing import service_view as service_view
    from stackd.manager.views.services.listing import spec_json as spec_json
    from stackd.manager.views.services.problems import Troubles as Troubles
    from stackd.manager.views.services.tasks import task_view as task_view
    from stackd.manager.views.stacks.listing import shown_stacks as shown_stacks
    from stackd.manager.views.stacks.listing import source_view as source_view
    from stackd.manager.views.stacks.listing import stack_view as stack_view
    from stackd.manager.views.status import event_view as event_view
    from stackd.manager.views.status import status_view as status_view

_MODULES = {
    "ContainedViews": "stackd.manager.views.contained",
    "Troubles": "stackd.manager.views.services.problems",
    "cluster_info_view": "stackd.manager.views.nodes.listing",
    "cluster_view": "stackd.manager.views.nodes.listing",
    "desired_task_count": "stackd.manager.views.replica_counts",
    "event_view": "stackd.manager.views.status",
    "history": "stackd.manager.views.releases.revisions",
    "node_view": "stackd.manager.views.nodes.listing",
    "revision_view": "stackd.manager.views.releases.revisions",
    "service_view": "stackd.manager.views.services.listing",
    "shown_stacks": "stackd.manager.views.stacks.listing",
    "source_view": "stackd.manager.views.stacks.listing",
    "spec_json": "stackd.manager.views.services.listing",
    "stack_view": "stackd.manager.views.stacks.listing",
    "status_view": "stackd.manager.views.status",
    "task_view": "stackd.manager.views.services.tasks",
    "user_view": "stackd.manager.views.nodes.listing",
    "worst_health": "stackd.manager.core.status_summary",
}

if not TYPE_CHECKING:

    def __getattr__(name: str) -> object:
        """Import a conversion at its first use. They bring most of the manager, and `stackd validate` needs only `hazards`."""
        if name not in _MODULES:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return getattr(import_module(_MODULES[name]), name)
