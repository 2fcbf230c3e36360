"""Text output of a rebuild, and of `stackd plan --rebuild`. No I/O."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import groupby

from stackd.api.control.cluster_file import GapKind, RebuildPlanView, RebuildProgressView
from stackd.api.views import WarningView
from stackd.base.time import Instant
from stackd.cli.render.humanize import ago

_SELF_EXPLAINING = (GapKind.CLUSTER, GapKind.ENTRY, GapKind.KEY)
_NAMES_SHOWN = 8


def rebuild_text(plan: RebuildPlanView, now: Instant) -> str:
    """Format what a rebuild would lack. Consecutive gaps with the same fix share its line."""
    lines = [f"If all hosts were lost today, {'this would not come back:' if plan.gaps else 'everything would come back.'}"]
    for fix, gaps in groupby(plan.gaps, lambda one: one.fix):
        lines += [f"- {'' if one.kind in _SELF_EXPLAINING else f'{one.kind} '}{one.subject}: {one.why}" for one in gaps]
        lines.append(f"    fix: {fix}")
    for volume in plan.volumes:
        backup = f"its backup {volume.snapshot}".rstrip()
        lines.append(f"volume {volume.name}: from {backup} in {volume.target}, made {ago(volume.backed_up_at, now)}")
    lines += [f"note: {one}" for one in plan.notes]
    if plan.command:
        key = f", with the private key of {plan.recovery_key}" if plan.recovery_key else ""
        lines += [f"To rebuild, run this on a new host{key}:", f"    {plan.command}"]
    return "\n".join(lines)


def is_done(progress: RebuildProgressView) -> bool:
    return not (progress.unfinished or progress.nodes or progress.is_busy or progress.has_failed)


def result_text(progress: RebuildProgressView, steps: Sequence[WarningView]) -> str:
    """Format the data that a rebuild has restored, whether it is done, and the steps that need a person."""
    lines = [*progress.data, ""]
    if is_done(progress):
        lines.append(f"The rebuild is done: every service is back.{'' if steps else ' Nothing is left to do.'}")
    else:
        names = [*(f"node {one.entry}" for one in progress.nodes), *progress.unfinished] or ["its services"]
        more = f" and {len(names) - _NAMES_SHOWN} more" if len(names) > _NAMES_SHOWN else ""
        lines.append(f"The rebuild is not finished: waiting for {', '.join(names[:_NAMES_SHOWN])}{more}.")
    if steps:
        lines += ["Still to do:", *(f"- {step.message}\n    {step.hint}".rstrip() for step in steps)]
    if not is_done(progress):
        lines.append(
            f"{'Then repeat' if steps else 'Repeat'} this command. It waits for the rest, and lists the backups to resume."
        )
    return "\n".join(lines)
