"""Tells whether a stack matches its files: `synced`, `out-of-sync` or `error`."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping

from stackd.base.time import Instant
from stackd.engine.state.model import Source, Stack
from stackd.engine.state.sources.promotion import promotion_of
from stackd.engine.state.sources.reasons import has_own_error, waiting_removals
from stackd.engine.state.status import SourceStatus
from stackd.engine.state.view import View
from stackd.manager.views.releases.drift import has_left_definition, has_returned_by_hand, stack_hold
from stackd.manager.views.sources.commits import source_chain

SYNCED = "synced"
OUT_OF_SYNC = "out-of-sync"
ERROR = "error"


def stack_sync(view: View, stack: Stack, behind: Mapping[str, str]) -> str:
    """Return the sync state of a stack. `behind` is the result of `stacks_behind`."""
    if any(has_left_definition(view, service) for service in view.services_of_stack(stack.name)):
        return OUT_OF_SYNC
    if stack_hold(view, stack.name) is not None and not has_returned_by_hand(view, stack.name):
        return OUT_OF_SYNC
    return behind.get(stack.name, SYNCED)


def stacks_behind(view: View, now: Instant) -> dict[str, str]:
    """Return the sync state of each stack whose source hasn't deployed its newest files, because they wait or have an error."""
    owned: dict[str, list[Stack]] = defaultdict(list)
    for stack in view.stacks.values():
        owned[stack.owner.source].append(stack)
    behind: dict[str, str] = {}
    for source in view.sources.values():
        status = view.source_statuses.get(source.name)
        if status is not None:
            stacks = owned[source.name]
            behind |= dict.fromkeys(_waiting(view, source, {stack.name for stack in stacks}, now), OUT_OF_SYNC)
            behind |= dict.fromkeys(_broken(view, status, stacks), ERROR)
    return behind


def _waiting(view: View, source: Source, names: set[str], now: Instant) -> set[str]:
    """Return those of a source's stacks whose change waits, there or in a source that it has to pass first.

    A commit that waits as a whole may change any of them, unless its wait says which.
    """
    waiting: set[str] = set()
    for stage in source_chain(view, source):
        status = view.source_statuses.get(stage.name)
        if status is None:
            continue
        if any(not wait.definition and wait.touched is None for wait in status.waits):
            return names
        if stage.after and promotion_of(view, stage, now).pending is not None:
            return names
        for name in (*waiting_removals(status), *(name for wait in status.waits for name in wait.touched or (wait.stack,))):
            waiting.add(name.removesuffix(stage.suffix) + source.suffix)
    return names & waiting


def _broken(view: View, status: SourceStatus, stacks: list[Stack]) -> set[str]:
    if has_own_error(status):
        return {stack.name for stack in stacks}
    names = {file.stack for file in status.skipped}
    # A broken file may be listed under another name than that of its stack. Several stacks can share a base file.
    paths = {file.path for file in status.skipped if file.stack and file.stack not in view.stacks}
    return {stack.name for stack in stacks if stack.name in names or stack.owner.file in paths}
