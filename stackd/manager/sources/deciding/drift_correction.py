"""Undoes manual changes to a source's stacks without deploying a commit. No I/O."""

from __future__ import annotations

from collections.abc import Container

from stackd.engine.admit.inputs import RepairStacks
from stackd.engine.outcome.revisions import awaits_correction, latest_revision
from stackd.engine.state.releases.definitions import as_running, has_drifted
from stackd.engine.state.releases.history import has_failed_release
from stackd.engine.state.values import Principal, PrincipalKind
from stackd.engine.state.view import View
from stackd.manager.sources.deciding.approvals import deployed_manifests


def repair_command(
    view: View, source: str, stacks: Container[str] | None = None, *, commit_waits: bool = False
) -> RepairStacks | None:
    """Return the command that restores the deployed definitions of `stacks` (None: all), or None if none was changed by hand.

    A failed release is not restored while a newer commit waits. `commit_waits` says so before the source's status does.
    """
    deployed = (one for one in deployed_manifests(view, source).values() if stacks is None or one.name in stacks)
    keeps_drift = has_failed_release if commit_waits else awaits_correction
    drifted = [one for one in deployed if has_drifted(view, one) and not keeps_drift(view, one.name)]
    if not drifted or (latest := latest_revision(view, source)) is None:
        return None
    return RepairStacks(
        label=latest.label,
        source=source,
        stacks=tuple(as_running(view, one) for one in drifted),
        principal=Principal(kind=PrincipalKind.SOURCE, name=source),
        revision=latest.id,
    )
