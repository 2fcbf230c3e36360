"""The size of the heap that a full collection has to walk."""

from __future__ import annotations

import subprocess
import sys

PROGRAM = """
import gc, sys
from stackd.daemon import heap
heap.GROWTH_BLOCKS = 100_000
gc.callbacks.append(heap.HeapFreezer())
kept = [[] for _ in range(600_000)]
walked, frozen = len(gc.get_objects()), gc.get_freeze_count()
del kept
for _ in range(600_000):
    cycle = []
    cycle.append(cycle)
print(walked, frozen, gc.get_freeze_count(), len(gc.get_objects()))
"""


def test_large_heap_is_not_walked_but_is_freed_and_later_cycles_are_collected() -> None:
    output = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, text=True, check=True).stdout
    walked, frozen, still_frozen, left = map(int, output.split())
    assert walked < 200_000 < frozen
    assert still_frozen + left < 200_000
