"""Stored records as public views: names instead of ids, words instead of numbers, secrets by name only."""

from __future__ import annotations

from stackd.manager.present.counts import wanted_tasks
from stackd.manager.present.nodes import cluster_info_view, cluster_view, node_view, user_view
from stackd.manager.present.problems import Troubles
from stackd.manager.present.revisions import history, revision_view
from stackd.manager.present.services import service_view, spec_json
from stackd.manager.present.stacks import shown_stacks, source_view, stack_view, worst
from stackd.manager.present.status import event_view, status_view
from stackd.manager.present.tasks import task_view

__all__ = [
    "Troubles",
    "cluster_info_view",
    "cluster_view",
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
    "wanted_tasks",
    "worst",
]
