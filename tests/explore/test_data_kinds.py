"""Each kind of data survives its node's absence and a move, and the check of hints can fail."""

import pytest

from tests.explore.checks.hints import Hints
from tests.explore.data.operations import BACKUP_SECONDS
from tests.explore.run import Step
from tests.explore.search import replay, simulation
from tests.explore.shapes import ANONYMOUS, SHAPES, Shape
from tests.explore.terminal import hints_of


@pytest.mark.parametrize(
    "scenario",
    [
        "folder lose-node return-node drain copy-folder",
        "folder unmount good",
        "anonymous move-without-room move lose-node return-node",
        "anonymous kill-task move",
    ],
)
def test_a_database_keeps_its_rows(scenario):
    assert replay(scenario) == {}


def test_a_hint_that_drops_the_data_of_a_drained_node_is_a_violation():
    with simulation(SHAPES["folder"], seed=1) as (run, advance):
        advance(run.play([Step("drain")]))
        Hints(run).check_text("run `stackd volume abandon /srv/db`")
        assert set(run.violations) == {"7: a hint drops data that it doesn't name", "7: a hint drops data on a connected node"}


class RestoredWhenLost(Shape):
    """A database with a backup schedule and a named volume beside its `data_mount`."""

    def services(self, release, program):
        web = super().services(release, program)["web"]
        web["volumes"].append("data:/more")
        web["x-stackd"] |= {"backup": {"schedule": "* * * * *"}, "volumes": {"when_lost": "restore"}}
        return {"web": web}


def test_an_automatic_restore_brings_back_the_rows_of_an_anonymous_volume():
    shape = RestoredWhenLost(
        "both", replicas=1, has_rows=True, data_mount=ANONYMOUS, dialect="compose", prelude=("add-target",)
    )
    with simulation(shape, seed=1) as (run, advance):
        world, (before,) = run.world, run.serving()
        assert advance(run.stackd("cluster", "update", "--lost-after", "2m", "-o", "json")).exit_code == 0
        advance(run.wait(BACKUP_SECONDS))
        advance(world.set_powered(before.node, False))
        *_, saved = (one.rows for one in world.target.stored.values() if one.snapshot.volume == world.volume)
        world.permitted.append(saved.__eq__)
        advance(run.wait(200))
        (after,) = run.serving()
        assert saved
        assert world.rows_on(after.node)[: len(saved)] == saved
        assert any(f"backup resume {world.volume}" in hint for hint in advance(hints_of(run, "backup-paused")))
        assert not run.violations


class WithLogs(Shape):
    """A service that also has a log folder, which the checks don't count as data."""

    def services(self, release, program):
        web = super().services(release, program)["web"]
        return {"web": web | {"volumes": [*web.get("volumes", ()), "/srv/logs:/var/log/nginx"]}}


def test_a_log_folder_holds_up_no_failover_release_or_drain():
    with simulation(WithLogs("logs", dialect="compose"), seed=1) as (run, advance):
        advance(run.play([Step("lose-node"), Step("good"), Step("return-node"), Step("drain")]))
        assert (len(run.serving()), run.violations) == (3, {})
