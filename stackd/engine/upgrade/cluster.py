"""Converts the cluster's own record."""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.structs import replace

from stackd.base.levels import OLDEST_LEVEL
from stackd.engine.state.draft import Draft
from stackd.engine.state.routes.clear_routes import routes_in_clear
from stackd.engine.state.sources.cluster_file_entries import managing_source
from stackd.engine.state.values import PrincipalKind
from stackd.engine.state.view import View
from stackd.engine.state.volumes.restore_history import update_data_history
from stackd.engine.upgrade.conversion import Conversion, is_below, storing

_TAGGED_BACKUPS_LEVEL = 7
_HTTPS_ONLY_LEVEL = 13


def store_declared_commit(view: View) -> Iterator[Conversion]:
    """Store the commit whose cluster file was applied last. Below feature level 8, only the history tells."""
    cluster = view.cluster
    source = managing_source(view)
    if cluster is None or source is None or cluster.declaration.commit or not cluster.declaration.owned:
        return
    synced = (row for row in view.revisions.values() if row.principal.kind is PrincipalKind.SOURCE)
    commits = [(row.created_at, row.label) for row in synced if row.source == source.name and not row.kind.is_rollback]
    if commits:
        _, commit = max(commits)
        yield storing(replace(cluster, declaration=replace(cluster.declaration, commit=commit)))


def settle_rebalancing(view: View) -> Iterator[Conversion]:
    """Turn rebalancing off if it would now move tasks that it has left alone, because an upgrade replaces no task.

    A setting from below feature level 11 didn't apply to services in Compose's dialect.
    """
    cluster = view.cluster
    if cluster is None or not cluster.rebalance_tasks or cluster.rebalances_compose:
        return
    specs = (view.specs.get(service.spec) for service in view.services.values())
    if not any(row is not None and row.spec.lifecycle for row in specs):
        yield storing(replace(cluster, rebalances_compose=True))
        return

    def turn_off(draft: Draft) -> None:
        draft.put(replace(cluster, rebalance_tasks=0))
        message = (
            "rebalancing is turned off, because it would now move the tasks of Compose files too; "
            f"run `stackd cluster update --rebalance {cluster.rebalance_tasks}` to turn it on"
        )
        draft.event("cluster.changed", "cluster", message)

    yield turn_off


def raise_to_oldest_level(view: View) -> Iterator[Conversion]:
    """Record that the conversions which depend on the stored level are done."""
    if is_below(view, OLDEST_LEVEL):
        yield _raise_level


def _raise_level(draft: Draft) -> None:
    if is_below(draft, _TAGGED_BACKUPS_LEVEL):
        update_data_history(draft, tagged_since=draft.now)
    assert draft.cluster is not None
    raised = replace(draft.cluster, feature_level=OLDEST_LEVEL)
    if is_below(draft, _HTTPS_ONLY_LEVEL):
        raised = replace(raised, clear_routes=routes_in_clear(draft))
    draft.put(raised)
