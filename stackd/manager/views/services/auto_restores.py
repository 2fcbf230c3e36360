"""The problems that announce an automatic restore, and afterwards name the writes that it couldn't bring back. Read-only.

Both have the same kind, code and subject. So alerts treat them as one incident, and don't call it resolved in between.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator

from stackd.api.views import ACT, ProblemView, rfc3339
from stackd.api.views.problems import Remedies
from stackd.base.formatting import format_short_duration, format_time
from stackd.base.time import SECOND, Instant
from stackd.engine.schedule.volume_affinity import way_to_restore
from stackd.engine.state.model import Service
from stackd.engine.state.status import MissingWrites, Volume
from stackd.engine.state.view import View
from stackd.engine.state.volumes.copies import is_gone
from stackd.engine.state.volumes.task_data import describe_data, users_of
from stackd.manager.volumes.auto_restore import LostVolumeGroup, choose_restore_node, planned_restores

AUTO_RESTORE = "auto-restore"
_CODE = "volume.auto_restore"
_WAIT = "to wait for the data instead, deploy `x-stackd: {volumes: {when_lost: wait}}`"


def auto_restore_problems(view: View, now: Instant) -> Iterator[ProblemView]:
    """Yield a problem for each service whose data is going to be restored, or was restored and hasn't been checked since."""
    for group in planned_restores(view):
        for service in group.services:
            yield _announcement(view, group, service, now)
    for copy in view.volumes.values():
        if copy.missing_writes is None:
            continue
        names = sorted({holder.service for holder in users_of(view, copy)})
        for service in filter(None, map(view.service_named, names)):
            yield _missing_writes(copy, copy.missing_writes, service)


def _announcement(view: View, group: LostVolumeGroup, service: Service, now: Instant) -> ProblemView:
    copy = group.copies[0]
    data = " and ".join(map(describe_data, group.copies))
    backed_up_at = min(member.backup.at for member in group.copies if member.backup is not None)
    age = format_short_duration(max(0, now - backed_up_at) / SECOND)
    when = f"at {format_time(group.due_at)}"
    if copy.node_id not in view.nodes:
        when = "now"
        cause = f"{copy.hostname} was removed"
        rescue = ""
    elif is_gone(copy):
        cause = f"the data is missing on {copy.hostname}"
        rescue = "put the data back"
    else:
        cause = f"{copy.hostname} is down"
        rescue = f"bring {copy.hostname} back"
    restore = way_to_restore(view, copy)
    remedies: Remedies
    if group.due_at <= now:
        remedies = (f"if this lasts, {restore}", _WAIT)
    else:
        remedies = (f"to keep those writes, {rescue} before then", _WAIT, f"to go on at once, {restore}")
    effect = f"the writes since {format_time(backed_up_at)} will be missing"
    if choose_restore_node(view, group.services, holders=group.holders) is None:
        effect += "; the restore also waits for a node that has restic, and can run the services"
    return ProblemView(
        level=ACT,
        kind=AUTO_RESTORE,
        code=_CODE,
        subject=service.name,
        stack=service.stack,
        what=f"stackd restores {data} of {service.name} from a backup {when}",
        why=f"{cause}, and the last backup is {age} old",
        effect=effect,
    ).with_remedies(*remedies)


def _missing_writes(copy: Volume, missing: MissingWrites, service: Service) -> ProblemView:
    period = f"from {format_time(missing.backed_up_at)} to {format_time(missing.restored_at)}"
    return ProblemView(
        level=ACT,
        kind=AUTO_RESTORE,
        code=_CODE,
        subject=service.name,
        stack=service.stack,
        since=rfc3339(missing.restored_at),
        what=f"{service.name} lacks the writes to {describe_data(copy)} {period}",
        why=f"the data was lost, so stackd has restored its last backup on {copy.hostname}",
        next=f"check the data, then run `stackd backup resume {shlex.quote(copy.name)}`",
    )
