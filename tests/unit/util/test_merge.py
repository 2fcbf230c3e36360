"""Tests of merging streams by time."""

import random

import pytest

from stackd.util.merge import BATCH_BYTES, BATCH_ITEMS, in_batches, merge_by_time
from tests.support.simulator.loop import run


class Streams:
    def __init__(self):
        self.open = self.most_open = 0

    async def of(self, times, size=3):
        self.open += 1
        self.most_open = max(self.most_open, self.open)
        try:
            yield []
            for start in range(0, len(times), size):
                yield [(at, None) for at in times[start : start + size]]
        finally:
            self.open -= 1


async def merged(streams):
    return [[at for at, _ in batch] async for batch in merge_by_time(streams)]


@pytest.mark.parametrize("seed", range(10))
def test_merge_sorts_all_items_into_limited_batches(seed):
    rng, streams = random.Random(seed), Streams()
    lists = [sorted(rng.choices(range(1, 2000), k=rng.choice((0, 1, 50, 900)))) for _ in range(5)]
    batches = run(merged([(rng.choice((0, *times[:1])), streams.of(times, rng.choice((1, 7, 800)))) for times in lists]))
    assert [at for batch in batches for at in batch] == sorted(at for times in lists for at in times)
    assert all(0 < len(batch) <= BATCH_ITEMS for batch in batches)


def test_merge_opens_a_stream_only_on_reaching_the_timestamp_of_its_first_item():
    streams = Streams()
    run(merged([(start, streams.of([start, start + 1])) for start in range(1000, 0, -10)]))
    assert (streams.most_open, streams.open) == (1, 0)


def test_merge_keeps_the_order_of_a_stream_whose_clock_went_back():
    assert run(merged([(0, Streams().of([5, 1, 2]))])) == [[5, 1, 2]]


def test_batches_end_at_the_size_limit():
    assert [len(batch) for batch in in_batches([BATCH_BYTES, 1, 1], int)] == [1, 2]
