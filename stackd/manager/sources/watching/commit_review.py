"""Reviews a commit of a launched repository against the deployed one. It only warns, so its failures are only logged."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from functools import partial

from stackd.engine.state.sources.promotion import revisions_of
from stackd.engine.state.values.pending_changes import NewNeeds
from stackd.engine.state.view import View
from stackd.gitops.snapshot import OpenCommit, SourceSnapshot
from stackd.gitops.trees.git_tree import GitTree
from stackd.launch.overlay import launched_names
from stackd.manager.sources.reports import MAX_WARNINGS
from stackd.util.imports import import_serially
from stackd.util.threads import run_detached

log = logging.getLogger(__name__)

_TIMEOUT_SECONDS = 20
"""Limits the delay of a poll's report, or of a plan. The deployment itself has begun by then."""


def deployed_commit(view: View, source: str) -> str:
    """Return the commit that a source has deployed last, or ""."""
    return next((row.label for row in reversed(revisions_of(view, source)) if row.kind.moves_source), "")


def launched_texts(snapshot: SourceSnapshot) -> dict[str, list[str]]:
    """Return the text of the files of each launched stack, which the reader has in memory."""
    names = {name + snapshot.settings.environment.suffix for name in launched_names(snapshot.settings)}
    stacks = (stack for stack in snapshot.stacks if stack.spec.name in names)
    return {stack.spec.name: [source.text for source in stack.sources.texts()] for stack in stacks}


async def review_commit(
    snapshot: SourceSnapshot, deployed: str, open_deployed: Callable[[str], Awaitable[OpenCommit | None]]
) -> tuple[NewNeeds, ...]:
    """Return what the launched stacks of `snapshot` need, and didn't in the commit `deployed`."""
    if deployed in ("", snapshot.label) or snapshot.open_commit is None or not launched_names(snapshot.settings):
        return ()
    try:
        async with asyncio.timeout(_TIMEOUT_SECONDS):
            earlier = await open_deployed(deployed)
            if earlier is None:
                return ()
            return await asyncio.wrap_future(run_detached(partial(_compare, earlier, snapshot), "commit-review"))
    except Exception as error:  # a guess must never fail a sync or a plan
        log.warning("cannot review commit %s against %s: %r", snapshot.label, deployed, error)
        return ()


def _compare(open_earlier: OpenCommit, snapshot: SourceSnapshot) -> tuple[NewNeeds, ...]:
    import_serially("stackd.launch.needs")
    from stackd.launch.needs import new_needs  # lazy import: most managers never need the analysis
    from stackd.launch.repository import Repository

    assert snapshot.open_commit is not None
    environment = snapshot.settings.environment
    with open_earlier() as earlier, snapshot.open_commit() as later:
        found = new_needs(Repository(GitTree(*earlier)), Repository(GitTree(*later)), environment.name)
    needs = (NewNeeds(stack=file.name + environment.suffix, message=message) for file, message in found)
    return tuple(entry for entry in needs if entry.stack in snapshot.stack_names())[:MAX_WARNINGS]
