"""The search itself: it visits each sequence once, and what it reports can be replayed."""

import pkgutil

import pytest

from tests.explore.run import Step
from tests.explore.search import Search, replay
from tests.explore.shapes import SHAPES
from tests.mutants.guarantees import MUTANTS


def test_the_shards_together_have_each_possible_sequence_once():
    shards = (Search(("good", "drain", "activate"), shard=(part, 2)) for part in range(2))
    found = [one.scenario.removeprefix("global ") for shard in shards for one in shard.results(SHAPES["global"])]
    pairs = [f"{first} {when}{second}" for first in ("good", "drain") for when in ("", "+") for second in ("good", "drain")]
    assert sorted(found) == sorted(["good", "drain", "drain activate", "drain +activate", *pairs])


@pytest.mark.parametrize("text", ["good", "+good", "7+good"])
def test_a_step_is_printed_as_it_was_written(text):
    assert str(Step.parse(text)) == text


@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.bug.name)
@pytest.mark.long
def test_the_search_finds_a_planted_bug_and_its_scenario_reproduces_it(mutant, monkeypatch):
    bug = mutant.bug
    with monkeypatch.context() as planted:
        planted.setattr(bug.where.replace(":", "."), bug.change(pkgutil.resolve_name(bug.where)))
        results = Search(mutant.operations).results(SHAPES[mutant.shape])
        found = [one for one in results if any(rule.startswith(f"{mutant.guarantee}:") for rule in one.violations)]
        assert found
        assert replay(found[0].scenario, checks_invariants=False) == found[0].violations
    assert replay(found[0].scenario) == {}
