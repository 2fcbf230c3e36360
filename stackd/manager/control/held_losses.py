"""Keeps a deployer's `--approve-prune` from approving what a cluster file takes away."""

from __future__ import annotations

from stackd.api.rpc.method import Caller
from stackd.base.errors import StackdError
from stackd.engine.state.sources.cluster_file_entries import managing_source
from stackd.engine.state.values import UserRole
from stackd.engine.state.view import View
from stackd.manager.control.handlers import SourceControl
from stackd.manager.sources.handlers.sources import check_may_control


async def check_may_prune(view: View, sources: SourceControl, name: str, caller: Caller) -> None:
    """Raise Refused if approving the removals of source `name`, or of all, needs an admin. A poll tells what is held now."""
    if caller.role is UserRole.ADMIN or (source := managing_source(view)) is None or name not in ("", source.name):
        return
    try:
        await sources.sync_now(source.name, approve_prune=False, adopt=False, insist=False)
    except StackdError as error:
        if error.code != "source.suspended":  # any other error may hide a loss
            check_may_control(source, caller, "approve the removals of")
