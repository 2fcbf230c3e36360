"""The search itself: it visits each sequence once, and what it reports can be replayed."""

import pytest

from tests.explore.run import Step
from tests.explore.search import Search
from tests.explore.shapes import SHAPES


def test_the_shards_together_have_each_possible_sequence_once():
    shards = (Search(("good", "drain", "activate"), shard=(part, 2)) for part in range(2))
    found = [one.scenario.removeprefix("global ") for shard in shards for one in shard.results(SHAPES["global"])]
    pairs = [f"{first} {when}{second}" for first in ("good", "drain") for when in ("", "+") for second in ("good", "drain")]
    assert sorted(found) == sorted(["good", "drain", "drain activate", "drain +activate", *pairs])


@pytest.mark.parametrize("text", ["good", "+good", "7+good"])
def test_a_step_is_printed_as_it_was_written(text):
    assert str(Step.parse(text)) == text
