"""Property tests of the ledger's `SortedKeys` and `Counts` against a sorted list and a Counter."""

from __future__ import annotations

from collections import Counter

from hypothesis import given
from hypothesis import settings as options
from hypothesis import strategies as st

from stackd.engine.state.indexes.containers import Counts, SortedKeys

keys = st.sampled_from([f"n{number:03d}" for number in range(300)])
moves = st.lists(st.tuples(st.sampled_from(["add", "add", "add", "discard", "fork"]), st.integers(0, 3), keys), max_size=600)


@given(moves)
@options(max_examples=60, deadline=None)
def test_sorted_key_set_matches_a_sorted_list_and_its_copies_are_independent(steps: list[tuple[str, int, str]]) -> None:
    ordered, model = SortedKeys(), set()
    forks = []
    for what, number, key in steps:
        match what:
            case "add":
                ordered.add(number, key)
                model.add((number, key))
            case "discard":
                assert ordered.discard(number, key) == ((number, key) in model)
                model.discard((number, key))
            case _:
                forks.append((ordered, sorted(model)))
                ordered = ordered.fork()
    for one, expected in (*forks, (ordered, sorted(model))):
        assert list(one) == expected


def test_sorted_key_set_merges_its_storage_blocks_after_most_keys_are_removed() -> None:
    ordered = SortedKeys()
    for number in range(5_000):
        ordered.add(number, "n")
    assert len(ordered._blocks) <= 5_000 / SortedKeys.BLOCK + 1
    for number in range(5_000):
        if number % 50:
            ordered.discard(number, "n")
    assert len(ordered._blocks) <= 5


@given(st.lists(st.tuples(st.sampled_from(["s1", "s2"]), keys, st.integers(1, 3)), max_size=80), st.data())
@options(max_examples=40, deadline=None)
def test_grouped_counts_match_a_plain_counter_and_their_copies_are_independent(
    steps: list[tuple[str, str, int]], data: st.DataObject
) -> None:
    counts, model = Counts(), Counter[tuple[str, str]]()
    fork, at_fork = counts.fork(), Counter(model)
    for number, (bucket, key, by) in enumerate(steps):
        if model[bucket, key] and data.draw(st.booleans()):
            by = -model[bucket, key]
        counts.add(bucket, key, by)
        model[bucket, key] += by
        if number == len(steps) // 2:
            fork, at_fork = counts.fork(), Counter(model)
    for one, expected in ((counts, model), (fork, at_fork)):
        for bucket in ("s1", "s2"):
            assert one.of(bucket) == {key: count for (where, key), count in expected.items() if where == bucket and count}
