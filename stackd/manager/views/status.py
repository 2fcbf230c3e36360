"""Public views of the cluster's overall status and of its events."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from stackd.api.views import EventView, SourceView, StackView, StatusView, rfc3339
from stackd.base.time import Instant
from stackd.engine.state.model import Event
from stackd.engine.state.values import NodeState
from stackd.engine.state.view import View
from stackd.engine.state.volumes.stack_data import latest_rehearsal
from stackd.manager.core.faults import FaultLog
from stackd.manager.core.ingress_activity import IngressActivity
from stackd.manager.core.status_summary import summarize_status
from stackd.manager.views.contained import ContainedViews
from stackd.manager.views.loss_costs import single_points
from stackd.manager.views.mirrors.listing import mirror_views
from stackd.manager.views.overview import overview_of
from stackd.manager.views.problem_list import list_problems
from stackd.manager.views.releases.revisions import change_position, revision_label
from stackd.manager.views.routes.entry_dns import entry_name_views
from stackd.manager.views.routes.ingress import name_views
from stackd.manager.views.services.problems import Troubles
from stackd.manager.views.volumes.backups import backup_views, cluster_backup_view
from stackd.manager.views.volumes.missing_backups import missing_backups


def status_view(
    view: View,
    *,
    leader: str,
    version: str,
    looks: Mapping[str, Instant],
    troubles: Troubles | None = None,
    faults: FaultLog | None = None,
    now: Instant | None = None,
    activity: IngressActivity | None = None,
) -> StatusView:
    """Return the cluster summary that `stackd status` shows. `looks` has the time of each git repository's last poll, and
    `troubles` the services' health diagnoses if they are already computed.

    An exception while building one object or section is recorded in `faults` and shown as a problem. Without `faults`, it is
    raised.
    """
    show = ContainedViews(view, faults or FaultLog(strict=True), now, activity)
    overview = overview_of(show, troubles)
    stacks = overview.stacks
    sources = source_views(show, stacks, looks)
    held_back = tuple(stack for source in sources for stack in source.held_prune)
    names = show.part("the host names", lambda: name_views(view, show.activity, show.now))
    backups = show.part("the backups", lambda: backup_views(view))
    problems = list_problems(show, overview, sources)
    copy = rehearsal.copy if (rehearsal := latest_rehearsal(view)) is not None else None
    summary = summarize_status(tuple(one for one in stacks if one.name != copy), sources, problems, held_back)
    return StatusView(
        cluster_id=view.cluster.id if view.cluster else "",
        cluster_name=view.cluster.name if view.cluster else "",
        version=version,
        leader=leader,
        sync=summary.sync,
        health=summary.health,
        converged=summary.converged,
        sources=sources,
        stacks=stacks,
        nodes=len(view.nodes),
        nodes_ready=sum(status.state is NodeState.READY for status in view.node_statuses.values()),
        held_back=held_back,
        backups=backups,
        troubles=tuple(f"{one.what}: {one.why}" for one in problems if one.kind == "node"),
        problems=problems,
        names=names,
        entry_dns=show.part("the DNS records", lambda: entry_name_views(view)),
        single_points=show.whole("the single points of failure", lambda: single_points(view), lambda _: None),
        cluster_backup=cluster_backup_view(view),
        missing_backups=show.part("the missing backups", lambda: missing_backups(view)),
        mirrors=show.part("the mirrors", lambda: mirror_views(view)),
    )


def source_views(show: ContainedViews, stacks: Sequence[StackView], looks: Mapping[str, Instant]) -> tuple[SourceView, ...]:
    return tuple(
        show.source(source, [one for one in stacks if one.source == source.name], looks.get(source.name))
        for source in show.view.sources.values()
    )


def event_view(view: View, event: Event) -> EventView:
    file, line = change_position(view, event.revision, event.subject)
    return EventView(
        seq=event.seq,
        at=rfc3339(event.at),
        kind=event.kind,
        subject=event.subject,
        stack=event.stack,
        message=event.message,
        principal=str(event.principal),
        revision=revision_label(view, event.revision),
        file=file,
        line=line,
        count=event.count,
        first_at=rfc3339(event.first_at),
    )
