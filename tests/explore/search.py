"""Enumerates sequences. A running simulation can't be copied, so the process forks wherever two sequences part."""

import asyncio
import gc
import random
import zlib
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple
from unittest import mock

from tests.explore import rare_operations, release_operations  # noqa: F401  # they register operations
from tests.explore.application import APPLICATION_OPERATIONS, ApplicationWorld
from tests.explore.builders import BuilderWorld
from tests.explore.checks import CHECKS
from tests.explore.data import cluster_file  # noqa: F401  # it registers operations
from tests.explore.data.migrations import MigratedWorld
from tests.explore.data.operations import DATA_OPERATIONS, NEIGHBOURS, WITHOUT_BACKUPS
from tests.explore.data.world import DataWorld
from tests.explore.directory import DirectoryWorld
from tests.explore.entries import EntryWorld
from tests.explore.members import MEMBER_OPERATIONS, MemberWorld
from tests.explore.needs import LinkedShape
from tests.explore.operations import OPERATIONS, RELEASE_OPERATIONS, NotApplicable
from tests.explore.paths import PATH_OPERATIONS, PathWorld
from tests.explore.processes import call_in_copy, reports_of
from tests.explore.run import MID_FLIGHT_SECONDS, Run, Step
from tests.explore.shapes import MAIN_SHAPES, NAMED, SHAPES, STACK, TWIN_SHAPES, shape_named
from tests.explore.simulated import SimulatedWorld
from tests.support.simulator.loop import VirtualLoop

LONGEST_DELAY_SECONDS = 16

LOSS, LOSS_SPREAD = Step("lose-all"), 6
"""The rebuild that follows each sequence with rows. In a spread search, it follows one of this many pairs."""

USUAL_OPERATIONS = {"good", "crash", "unreachable", "rollback"}
"""The operations of which every shape without rows or members gets all pairs."""

SPREAD = 192
"""A shape gets one of this many pairs that aren't tried everywhere. That many consecutive seeds cover them all."""

RELEASE_SPREAD = 4
"""The same for pairs of release operations, of which the main shapes get all."""

DATA_SPREAD = 12
"""The same for the shapes with rows or members, which offer fewer operations."""

APPLICATION_SPREAD = 6
"""The same for the whole application."""

PATH_SPREAD = 4
"""The same for the shapes whose paths can be blocked."""

CORRECTION_SPREAD = 8
"""One of this many sequences that need no correction still ends with one."""

_PLACES = {name: place for place, name in enumerate(SHAPES | TWIN_SHAPES)}


class Result(NamedTuple):
    """The violations of a scenario, which is a shape followed by steps: `stop-first sick +good`."""

    scenario: str
    violations: dict[str, str]

    @classmethod
    def of(cls, shape, steps, violations):
        return cls(" ".join(map(str, (shape.name, *steps))), violations)


def violation_for(error):
    return {f"exception: {type(error).__name__}": repr(error)[:500]}


@contextmanager
def simulation(shape, seed, trace=None, *, checks=CHECKS, checks_invariants=False):
    """Yield a `Run` whose stack has converged, and a function that advances it by one of its coroutines."""
    kind = MigratedWorld if shape.migrates_rows else DataWorld if shape.has_rows else SimulatedWorld
    if shape.is_directory:
        kind = DirectoryWorld
    if shape.has_proxy:
        kind = ApplicationWorld
    if shape.has_probes or shape.spans_nodes:
        kind = PathWorld
    if shape.has_health_path:
        kind = EntryWorld
    if shape.has_auto_builder:
        kind = BuilderWorld
    world = (MemberWorld if shape.members else kind)(shape, seed, checks_invariants=checks_invariants)
    if isinstance(shape, LinkedShape) and checks is CHECKS:
        checks = shape.checks
    run = Run(shape, world, checks, trace)
    world.listener = run.notify
    with asyncio.Runner(loop_factory=VirtualLoop) as runner:
        loop, is_up, is_over = runner.get_loop(), asyncio.Event(), asyncio.Event()

        async def keep_running():
            async with world.running():
                is_up.set()
                await is_over.wait()

        def advance(coroutine):
            work = loop.create_task(coroutine)
            loop.run_until_complete(asyncio.wait((work, cluster), return_when=asyncio.FIRST_COMPLETED))
            return cluster.result() if cluster.done() else work.result()

        cluster = loop.create_task(keep_running())
        try:
            advance(is_up.wait())
            advance(run.begin())
            yield run, advance
        finally:
            is_over.set()
            loop.run_until_complete(cluster)


def parse_scenario(scenario):
    shape, *steps = scenario.split()
    return shape_named(shape), [Step.parse(one) for one in steps]


def replay(scenario, seed=1, trace=None, *, checks_invariants=True):
    """Run one scenario, by default with the simulator's own invariants, and return its violations. Raises NotApplicable."""
    shape, steps = parse_scenario(scenario)
    with simulation(shape, seed, trace, checks_invariants=checks_invariants) as (run, advance):
        try:
            advance(run.play(steps))
            advance(run.finish())
        except NotApplicable:
            if not run.violations:
                raise
        return dict(run.violations)


@dataclass(frozen=True)
class Search:
    """All sequences of up to `depth` operations or, with `sample`, that many random ones, which also vary the delays.

    `shard` is (K, N) for the Kth of N disjoint parts, counted from 0. `is_spread` divides the rarer pairs among the shapes.
    """

    operations: tuple[str, ...]
    depth: int = 2
    seed: int = 1
    sample: int = 0
    shard: tuple[int, int] = (0, 1)
    is_spread: bool = False

    def results(self, shape):
        """Yield the result of each sequence on a shape."""
        return (Result(*one) for one in reports_of([partial(self.walk, shape)]))

    def walk(self, shape, report):
        """Report the result of each sequence on a shape. Call it in a process of its own."""
        gc.disable()  # the processes are short-lived, and a collection would copy every page
        # No check reads what a plan predicts for crashes and lost nodes, and that is the costliest part of an approval.
        no_predictions = mock.patch.multiple(
            "stackd.manager.deploy.plan", crash_outcomes=lambda *_: {}, new_loss_warnings=lambda *_: ()
        )
        with no_predictions, simulation(shape, self.seed) as (run, advance):
            _Walk(self, run, advance, report).start()

    def depth_on(self, shape):
        if shape.triples and self.is_spread and self.depth == 2:
            return 3
        return self.depth

    def includes(self, shape, steps):
        """Return True if the enumeration tries these steps on this shape."""
        if not self.is_spread or shape.name not in SHAPES:
            return True
        if shape.triples:
            return len(steps) < 3 or not any(step.delay for step in steps)
        names = {step.name for step in steps}
        if shape.has_rows or shape.members:
            return self.draws(shape, steps, DATA_SPREAD)
        if names <= USUAL_OPERATIONS:
            return True
        if shape.has_probes:
            return self.draws(shape, steps, PATH_SPREAD)
        if shape.has_proxy:
            return self.draws(shape, steps, APPLICATION_SPREAD)
        if names <= set(RELEASE_OPERATIONS) and not shape.is_usual:
            return shape.name in MAIN_SHAPES or self.draws(shape, steps, RELEASE_SPREAD)
        return self.draws(shape, steps, SPREAD)

    def draws(self, shape, choice, spread):
        """Return True for one of `spread` consecutive shapes, and for one of as many consecutive seeds."""
        place = _PLACES.get(shape.name, 0)
        return (zlib.crc32(repr(choice).encode()) + self.seed + place) % spread == 0


class _Walk:
    """The position of one process in the tree of sequences."""

    def __init__(self, search, run, advance, report):
        self._search, self._run, self._advance, self._report = search, run, advance, report
        self._steps = []

    def start(self):
        search, (shard, shards) = self._search, self._search.shard
        offset = zlib.crc32(self._run.shape.name.encode())
        for number, name in enumerate([None] * search.sample or self._possible()):
            if (number + offset) % shards == shard:
                self._branch(*((self._enumerate, Step(name)) if name else (self._wander, number)))

    def _possible(self):
        allowed = DATA_OPERATIONS | NEIGHBOURS if self._run.shape.has_rows else OPERATIONS
        allowed = MEMBER_OPERATIONS if self._run.shape.members else allowed
        if self._run.shape.has_proxy:
            allowed = APPLICATION_OPERATIONS
        if self._run.shape.has_probes:
            allowed = PATH_OPERATIONS
        if self._run.shape.data_mount != NAMED:
            allowed = WITHOUT_BACKUPS | NEIGHBOURS
        allowed = self._run.shape.triples or allowed
        names = (name for name in self._search.operations if name in allowed)
        return [name for name in names if OPERATIONS[name].is_possible(self._run)]

    def _branch(self, extend, argument):
        """Extend the sequence in a copy of this process, finish it there, and report its result."""

        def branch():
            known = len(self._run.violations)
            try:
                extend(argument)
                self._finish()
            except NotApplicable:
                if len(self._run.violations) == known:
                    return
            except ChildProcessError, BrokenPipeError:
                raise
            except Exception as error:
                self._run.violations |= violation_for(error)
            self._report(Result.of(self._run.shape, self._steps, self._run.violations))

        call_in_copy(branch)

    def _finish(self):
        """End the sequence with a corrected file. With rows, a copy of it first ends in the loss of all hosts."""
        if self._steps[-1] == LOSS:
            self._advance(self._run.settle(quiet_seconds=1))
            return
        self._advance(self._run.settle())
        if self._run.shape.has_rows and self._is_turn_for_loss():
            self._branch(self._perform, LOSS)
        if self._is_turn_for_correction():
            self._advance(self._run.finish())

    def _is_turn_for_correction(self):
        """Return True if something is broken, and otherwise for a sample: the correction is half of a sequence's cost."""
        run = self._run
        if not self._search.is_spread or self._search.sample:
            return True
        is_up = len(run.serving()) == run.release.replicas and "web" in run.witness.working_builds(STACK)
        if run.away or not is_up:
            return True
        if not run.shape.triples and not run.witness.works_as(run.release, STACK):
            return True
        return self._search.draws(run.shape, ("correct", self._steps), CORRECTION_SPREAD)

    def _is_turn_for_loss(self):
        if not self._search.is_spread or self._search.sample or len(self._steps) == 1:
            return True
        return (zlib.crc32(repr(self._steps).encode()) + self._search.seed) % LOSS_SPREAD == 0

    def _perform(self, step):
        self._steps.append(step)
        self._advance(self._run.perform(step))

    def _enumerate(self, step):
        self._perform(step)
        if len(self._steps) >= self._search.depth_on(self._run.shape):
            return
        for delay in (MID_FLIGHT_SECONDS, 0):
            self._advance(self._run.wait(delay) if delay else self._run.settle())
            for name in self._possible():
                if self._search.includes(self._run.shape, (*self._steps, Step(name, delay))):
                    self._branch(self._enumerate, Step(name, delay))

    def _wander(self, number):
        rng = random.Random(f"{self._search.seed}/{self._run.shape.name}/{number}")
        for _ in range(self._search.depth):
            delay = rng.choice((0, rng.randint(1, LONGEST_DELAY_SECONDS))) if self._steps else 0
            self._advance(self._run.wait(delay) if delay else self._run.settle())
            self._perform(Step(rng.choice(self._possible()), delay))
