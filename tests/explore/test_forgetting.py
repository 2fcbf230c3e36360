"""A poll decides from the stored records alone: not from its poller's memory, and not from the waits that clients see."""

import pytest
from msgspec.structs import replace

from stackd.engine.state.values.pending_changes import SyncProgress
from stackd.manager.sources.deciding.deployer import SourceDeployer
from stackd.manager.sources.watching.watcher import SourceWatcher
from tests.explore.search import parse_scenario, simulation
from tests.support.builders.live_manager import at_once

SCENARIOS = (
    "pair-window good partner-crash open-window",
    "pair-approval good partner-crash approve",
    "approval-commits late-image good approve-older",
    "approval late-image good approve",
    "approval rollback git-revert",
    "window sick service-rollback",
    "built both-crash retry",
    "pair-staged partner-crash good",
)

_SCHEDULING = ("_poll_lock", "_requested_polls", "_woken")


def replace_poller(watcher):
    """Give a watcher the fields and caches of a new one, except for those that schedule its polls."""
    old = watcher._deployer
    deployer = SourceDeployer(old.writer, old.sealer, tags=old._tags, off_loop=at_once)
    new = SourceWatcher(watcher.name, watcher._provider, deployer, watcher._clock)
    watcher.__dict__ = vars(new) | {name: getattr(watcher, name) for name in _SCHEDULING}


def blank(**fields):
    def forget(watcher):
        statuses = watcher._writer.view.source_statuses
        if watcher.name in statuses:
            statuses[watcher.name] = replace(statuses[watcher.name], **fields)

    return forget


def history(scenario, forget=lambda _watcher: None):
    """Return the releases and results of a scenario in which each poll begins with `forget`."""
    read = SourceWatcher._read

    async def forget_and_read(watcher, options):
        forget(watcher)
        return await read(watcher, options)

    shape, steps = parse_scenario(scenario)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(SourceWatcher, "_read", forget_and_read)
        with simulation(shape, 1, checks=()) as (run, advance):
            advance(run.play(steps))
            advance(run.settle())
            view = run.world.cluster.view
            releases = {stack: [(row.label, row.has_worked) for row in view.stored_releases(stack)] for stack in view.stacks}
            results = sorted((row.source, row.label, row.state, row.changed, row.groups) for row in view.revisions.values())
            return releases, results, [command.exit_code for command in run.commands]


@pytest.mark.parametrize("scenario", SCENARIOS)
def test_forgetting_before_every_poll_changes_no_release_or_result(scenario):
    expected = history(scenario)
    assert history(scenario, replace_poller) == expected
    assert history(scenario, blank(waits=())) == expected


def test_the_comparison_notices_the_loss_of_the_pending_changes():
    assert history(SCENARIOS[0], blank(progress=SyncProgress())) != history(SCENARIOS[0])
