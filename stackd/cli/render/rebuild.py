"""Text output of `stackd plan --rebuild`. No I/O."""

from __future__ import annotations

from itertools import groupby

from stackd.api.control.cluster_file import GapKind, RebuildPlanView
from stackd.base.time import Instant
from stackd.cli.render.humanize import ago

_SELF_EXPLAINING = (GapKind.CLUSTER, GapKind.ENTRY, GapKind.KEY)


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
