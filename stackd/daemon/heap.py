"""Keeps the garbage collector's pauses below Raft's election timeout.

A full collection stops every thread, including the one that sends heartbeats. With thousands of stacks in memory it takes most
of a second, and the other managers elect a new leader.
"""

from __future__ import annotations

import gc
import sys
from collections.abc import Mapping

GROWTH_BLOCKS = 1_000_000
"""Number of memory blocks by which the heap may grow between freezes. Collecting that many takes about 0.2 s."""


class HeapFreezer:
    """A callback for `gc.callbacks` that exempts the heap from later collections whenever it has grown much.

    Frozen objects are still freed with their last reference, but their cycles never are. So only a new peak causes a freeze.
    """

    def __init__(self) -> None:
        self._frozen_blocks = 0

    def __call__(self, phase: str, collection: Mapping[str, int]) -> None:
        if phase != "stop" or collection["generation"] == 0:
            return
        if (blocks := sys.getallocatedblocks()) >= self._frozen_blocks + GROWTH_BLOCKS:
            self._frozen_blocks = blocks
            gc.freeze()
