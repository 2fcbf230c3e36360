"""`when_missing: restore` on a rebuilt cluster, when the answer of the target isn't a plain snapshot."""

import pytest
from msgspec.structs import replace

from stackd.api.control.service import STATUS
from stackd.api.rpc.method import Empty
from tests.explore.run import Step
from tests.explore.search import Search, replay, simulation
from tests.explore.shapes import DEADLINE_SECONDS, SHAPES


@pytest.fixture
def declared():
    with simulation(SHAPES["declared"], seed=1) as (run, advance):
        yield run, advance
        assert not run.violations


async def rebuild_and_wait(run):
    """Rebuild the cluster, wait for longer than the deadline, and return the reasons that `stackd status` gives."""
    await run.perform(Step("rebuild-from-git"))
    await run.wait(2 * DEADLINE_SECONDS)
    return " ".join(one.why for one in (await run.world.call(STATUS, Empty())).problems)


def test_a_task_waits_for_an_unreachable_target_even_after_its_deployment_has_failed(declared):
    run, advance = declared
    run.world.target.is_reachable = False
    assert "no route to host" in advance(rebuild_and_wait(run))
    assert (run.running("web"), advance(run.history())[0].result, run.commands[-1].exit_code) == ([], "failed", 5)
    assert "no route to host" in run.commands[-1].output.partition("Still to do")[2]
    run.world.target.is_reachable = True
    advance(run.wait(90))
    assert (run.world.written[0], advance(run.history())[0].result) == (
        run.world.target.stored.popitem()[1].rows[0],
        "converged",
    )


@pytest.mark.parametrize(
    ("tag", "why"),
    [("source:other", "comes from the source other"), ("dump:", "has a dump"), ("lineage:other", "several histories")],
)
def test_a_doubtful_snapshot_waits_for_a_person_who_may_choose_an_empty_start(declared, tag, why):
    run, advance = declared
    last = next(reversed(run.world.target.stored.values()))
    newer = replace(
        last.snapshot,
        id="newer",
        at=max(last.snapshot.at, run.world.target.pointers[-1].at) + 1,
        tags=(tag, *last.snapshot.tags),
    )
    run.world.target.stored["newer"] = last._replace(snapshot=newer)
    assert why in advance(rebuild_and_wait(run))
    assert not run.running("web")
    advance(run.perform(Step("release")))
    advance(run.wait(10))
    assert run.serving()


@pytest.mark.parametrize(
    "scenario",
    [
        "migrated good back-up undo lose-all",
        "declared rebuild-from-git back-up-by-hand rebuild-from-git",
        "declared rebuild-from-git back-up-by-hand back-up rebuild-from-git",
        "data lose-disk release back-up lose-all",
    ],
)
def test_a_rebuild_gets_the_current_data_that_the_plan_has_promised(scenario):
    trace = []
    assert not replay(scenario, trace=trace.append)
    (*_, plan) = (line for line in trace if "rebuild_planned" in line)
    is_trial = scenario.endswith("by-hand rebuild-from-git")
    assert ("RestoredVolumeView" in plan, "GapKind.DATA" in plan) == (True, is_trial)


def test_the_search_ends_a_sequence_with_rows_in_a_rebuild():
    found = dict(Search(("new-leader",), depth=1).results(SHAPES["folder"]))
    assert found == {"folder new-leader": {}, "folder new-leader lose-all": {}}
