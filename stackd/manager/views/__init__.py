"""Conversion of stored records to public API views, with names instead of IDs and no secret content."""

from __future__ import annotations

from stackd.manager.core.status_summary import worst_health
from stackd.manager.views.contained import ContainedViews
from stackd.manager.views.nodes.listing import cluster_info_view, cluster_view, node_view, user_view
from stackd.manager.views.releases.revisions import history, revision_view
from stackd.manager.views.replica_counts import desired_task_count
from stackd.manager.views.services.listing import service_view, spec_json
from stackd.manager.views.services.problems import Troubles
from stackd.manager.views.services.tasks import task_view
from stackd.manager.views.stacks.listing import shown_stacks, source_view, stack_view
from stackd.manager.views.status import event_view, status_view

__all__ = [
    "ContainedViews",
    "Troubles",
    "cluster_info_view",
    "cluster_view",
    "desired_task_count",
    "event_view",
    "history",
    "node_view",
    "revision_view",
    "service_view",
    "shown_stacks",
    "source_view",
    "spec_json",
    "stack_view",
    "status_view",
    "task_view",
    "user_view",
    "worst_health",
]
