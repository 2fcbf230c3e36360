"""Visits every state that a mirror can reach, and checks its guarantees: `python -m tests.support.mirrors.search --help`.

States are visited in the order of the faults that they need. Epochs and generations are renumbered, so the states are finite,
and a search without a limit covers histories of any length.
"""

from __future__ import annotations

import argparse
import gc
from collections import deque
from itertools import count

from tests.support.mirrors.kernel import BrokenGuaranteeError
from tests.support.mirrors.progress import ProgressCheck
from tests.support.mirrors.world import clear_caches, faults, first_world, steps


def search(nodes, max_faults=None):
    """Yield the states that need no fault, then those that need one, and so on, as one list for each number.

    Raises BrokenGuaranteeError, with the steps that lead there in its notes.
    """
    clear_caches()
    start = first_world(nodes)
    parents = {start: None}
    found = [start]
    for number in count():
        if number:
            found = [new for world in found for new in _unseen(world, faults, parents)]
        queue = deque(found)
        while queue:
            new = _unseen(queue.popleft(), steps, parents)
            found += new
            queue += new
        if found:
            yield found
        if not found or number == max_faults:
            return


def search_from(start, fault_names):
    """Visit the states that follow `start` if only the named faults occur, the nearest first."""
    clear_caches()

    def successors(world):
        yield from steps(world)
        yield from (fault for fault in faults(world) if fault[0].startswith(fault_names))

    parents = {start: None}
    queue = deque(parents)
    while queue:
        queue += _unseen(queue.popleft(), successors, parents)


def replay(start, history):
    """Take the steps that `history` names, separated by commas, with every choice of delayed orders."""
    clear_caches()
    worlds = {start}
    for wanted in map(str.strip, history.split(",")):
        worlds = {result for world in worlds for name, result in (*steps(world), *faults(world)) if name == wanted}
        if not worlds:
            raise LookupError(f"the step {wanted!r} isn't possible")


def _unseen(world, successors, parents):
    unseen = []
    try:
        for _, successor in successors(world):
            if successor not in parents:
                parents[successor] = world
                unseen.append(successor)
    except BrokenGuaranteeError as error:
        error.add_note("\n".join(_history(world, parents)))
        raise
    return unseen


def _history(world, parents):
    names = []
    while (parent := parents[world]) is not None:
        names.append(next(name for source in (steps, faults) for name, result in source(parent) if result == world))
        world = parent
    return reversed(names)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--nodes", type=int, choices=(2, 3), default=2)
    parser.add_argument("--faults", type=int, help="the most faults in one history (default: no limit)")
    options = parser.parse_args()
    gc.disable()  # the states have no cycles, and scanning them would take most of the time
    progress = ProgressCheck()
    for number, worlds in enumerate(search(options.nodes, options.faults)):
        for world in worlds:
            progress.check(world)
        print(f"{number} faults: {len(worlds)} more states", flush=True)


if __name__ == "__main__":
    main()
