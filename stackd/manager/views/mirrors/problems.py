"""The problems of mirrors: a missing copy, a wait, too little room, and what was left behind. Read-only."""

from __future__ import annotations

import shlex
from collections.abc import Iterator

from stackd.api.views import ACT, KNOW, MirrorState, MirrorView, ProblemView
from stackd.api.views.mirrors import kernel_hint
from stackd.base.formatting import format_binary_size
from stackd.base.time import HOUR, MINUTE, Instant
from stackd.engine.schedule.mirror_nodes import choose_nodes
from stackd.engine.state.mirrors.groups import VolumeGroup, volume_groups
from stackd.engine.state.mirrors.members import members_of, nodes_with_left_copies
from stackd.engine.state.mirrors.waits import is_absent
from stackd.engine.state.model.mirrors import Mirror
from stackd.engine.state.nodes.absence import reboot_under_way
from stackd.engine.state.values.mirrors import MirrorPhase
from stackd.engine.state.view import View
from stackd.engine.state.volumes.copies import node_argument
from stackd.manager.views.mirrors.listing import mirror_view
from stackd.manager.views.mirrors.sizes import mirror_key, size_with_room
from stackd.spec.hazards import accepting_line

MIRROR = "mirror"
"""The `kind` of these problems."""

NOT_WHOLE = "mirror.not_whole"
"""One code for every state without a second copy, so that an alert is resolved only once the mirror is whole again."""

FILLING_PERCENT = 80
NEARLY_FULL_PERCENT = 90

STEP_PATIENCE = 2 * MINUTE
"""Time for a step that copies nothing, such as a switch or a connection."""

PLANNED_PATIENCE = HOUR
"""Time for which a mirror may lack its second copy without an alert, if a user has caused that."""


def mirror_problems(view: View, now: Instant) -> Iterator[ProblemView]:
    for mirror in view.mirrors.values():
        shown = mirror_view(view, mirror)
        yield from _left_copies(view, mirror, shown)
        if not mirror.is_retired:
            yield from _of_state(view, mirror, shown, now)
            yield from _of_room(shown)
            yield from _without_key(view, mirror, shown)
            yield from _of_kernels(view, mirror, shown)
    for group in volume_groups(view):
        if not group.mirrors:
            yield from _not_created(view, group)


def _problem(shown: MirrorView, level: str, code: str, what: str, why: str, effect: str = "") -> ProblemView:
    subject = min(shown.volumes, default=shown.id)
    return ProblemView(
        level=level, kind=MIRROR, code=code, subject=subject, stack=shown.stack, what=what, why=why, effect=effect
    )


def _of_state(view: View, mirror: Mirror, shown: MirrorView, now: Instant) -> Iterator[ProblemView]:
    if shown.state == MirrorState.WHOLE:
        if shown.has_fault:
            what = f"a node of the mirror of {shown.name} has an error"
            yield _problem(shown, ACT, "mirror.error", what, shown.message).with_remedies(*shown.choices)
        return
    is_step = shown.state in (MirrorState.ALONE, MirrorState.SWITCHING) and mirror.order.phase is not MirrorPhase.WHOLE
    is_slow = is_step and now - max(mirror.phase_since, mirror.paired_at) > STEP_PATIENCE
    is_recent = now - (mirror.incomplete_since or now) < PLANNED_PATIENCE
    is_expected = is_recent and _is_due_to_reboot(view, mirror)
    needs_action = (shown.has_fault or is_slow) and not is_expected
    is_planned = (mirror.is_planned or mirror.is_whole) and is_recent and not mirror.is_disputed
    if is_planned and not (shown.has_fault or is_slow):
        return
    yield ProblemView(
        level=ACT if needs_action else KNOW,
        kind=MIRROR,
        code=NOT_WHOLE,
        subject=min(shown.volumes, default=shown.id),
        stack=shown.stack,
        since=shown.since,
        what=f"the mirror of {shown.name} is {shown.progress}",
        why=shown.message,
        effect=_effect(mirror, shown),
        expected=is_expected,
        remind_daily=needs_action,
    ).with_remedies(*shown.choices or ("wait; `stackd volume ls` shows the progress",))


def _is_due_to_reboot(view: View, mirror: Mirror) -> bool:
    rebooting = [node_id for node_id in mirror.nodes if reboot_under_way(view, node_id)]
    others = (node_id for node_id in mirror.nodes if node_id not in rebooting)
    return bool(rebooting) and not mirror.is_disputed and not any(is_absent(view, node_id) for node_id in others)


def _effect(mirror: Mirror, shown: MirrorView) -> str:
    if shown.state in (MirrorState.ALONE, MirrorState.CATCHING_UP):
        return f"only {shown.primary} has the latest data, so its loss would stop {', '.join(shown.services) or 'its users'}"
    if mirror.is_disputed:
        return "running tasks go on, but none starts on these volumes, and nothing fails over"
    return ""


def _of_room(shown: MirrorView) -> Iterator[ProblemView]:
    if shown.used_percent < FILLING_PERCENT:
        return
    is_urgent = shown.used_percent >= NEARLY_FULL_PERCENT
    what = f"the mirror of {shown.name} is {'nearly full' if is_urgent else 'filling up'}"
    why = f"{shown.used_percent}% of its {format_binary_size(shown.size_bytes)} is used"
    problem = _problem(shown, ACT if is_urgent else KNOW, "mirror.filling", what, why, "once it is full, writes fail")
    raising = f"raise its size: set {mirror_key(size_with_room(shown.size_bytes))} for {', '.join(shown.services)}"
    if shown.wanted_bytes > shown.size_bytes:
        raising = f"wait: it grows to {format_binary_size(shown.wanted_bytes)} once both nodes have reserved that"
    if shown.services:
        yield problem.with_remedies(raising, "delete data that you don't need")


def _without_key(view: View, mirror: Mirror, shown: MirrorView) -> Iterator[ProblemView]:
    """Yield a warning for a mirror that no service asks for any more, as after a rollback."""
    members = members_of(view, mirror)
    if not members or mirror.outgoing or any(service.submitted.settings.mirror_bytes for service in members):
        return
    what = f"the mirror of {shown.name} is kept"
    why = f"the deployed version of {members[0].name} has no `volumes.mirror`, but nobody has asked to end the mirror"
    key = members[0].name.removeprefix(f"{members[0].stack}_")
    choices = (f"set {mirror_key(mirror.size_bytes)} for {key}", f"to end it, {accepting_line('unmirrored', [key])}")
    yield _problem(shown, KNOW, "mirror.unasked", what, why).with_choices(*choices)


def _of_kernels(view: View, mirror: Mirror, shown: MirrorView) -> Iterator[ProblemView]:
    for status in filter(None, map(view.node_statuses.get, mirror.nodes)):
        support = status.description.mirror_support
        if support is not None and support.kernel_without_drbd:
            node = node_argument(view, status.id)
            what = f"after its next reboot, {node} can't use its copy of the mirror of {shown.name}"
            why = f"its newest kernel, {support.kernel_without_drbd}, has no DRBD"
            hint = kernel_hint(node, support.kernel_without_drbd)
            yield _problem(shown, KNOW, "mirror.kernel", what, why).with_remedies(hint)


def _left_copies(view: View, mirror: Mirror, shown: MirrorView) -> Iterator[ProblemView]:
    for node_id in nodes_with_left_copies(mirror):
        node = node_argument(view, node_id)
        report = mirror.report_of(node_id)
        size = format_binary_size(report.reserved_bytes if report is not None else 0) or "space"
        what = f"{node} keeps an old copy of the mirror of {shown.name or shown.id}"
        problem = _problem(shown, KNOW, "mirror.left_copy", what, f"it takes {size}, and is no longer kept up to date")
        volume = shlex.quote(min(shown.volumes, default=shown.id))
        yield problem.with_remedies(f"to delete it, run `stackd volume rm {volume} --node {node}`")


def _not_created(view: View, group: VolumeGroup) -> Iterator[ProblemView]:
    if obstacle := choose_nodes(view, group).obstacle:
        yield ProblemView(
            level=ACT,
            kind=MIRROR,
            code=NOT_WHOLE,
            subject=group.volumes[0],
            stack=group.services[0].stack,
            what=f"the mirror of {', '.join(group.volumes)} can't be created",
            why=obstacle,
            next="prepare the nodes, or remove `volumes.mirror` from the stack file",
            remind_daily=True,
        )
