"""Each kind of data survives its node's absence and a move, and the check of hints can fail."""

import pytest

from tests.explore.checks.hints import Hints
from tests.explore.run import Step
from tests.explore.search import replay, simulation
from tests.explore.shapes import SHAPES


@pytest.mark.parametrize(
    "scenario",
    [
        "folder lose-node return-node drain copy-folder",
        "anonymous move-without-room move lose-node return-node",
        "anonymous kill-task move",
    ],
)
def test_a_database_keeps_its_rows(scenario):
    assert replay(scenario) == {}


def test_a_hint_that_drops_the_data_of_a_drained_node_is_a_violation():
    with simulation(SHAPES["folder"], seed=1) as (run, advance):
        advance(run.play([Step("drain")]))
        Hints(run).check_text("run `stackd volume release /srv/db`")
        assert set(run.violations) == {"7: a hint drops data that it doesn't name", "7: a hint drops data on a connected node"}
