"""Plant known bugs one at a time, and report how quickly the simulator or the tests detect each: `make mutants`.

A bug replaces one function in the module that uses it. It must be detected by one of SEEDS random simulations, by a scripted
corner case, or by the tests that it lists. An undetected bug reveals a gap in the checks.
"""

from __future__ import annotations

import argparse
import asyncio
import logging
import sys
from collections.abc import Callable, Sequence
from concurrent.futures import ProcessPoolExecutor
from contextlib import redirect_stdout
from dataclasses import dataclass
from importlib import import_module
from io import StringIO
from itertools import count, repeat
from multiprocessing import get_context
from typing import Any

import msgspec

from stackd.agent.tasks.lease import LeaseRecord
from stackd.agent.tasks.next_action import Presence
from stackd.base.time import seconds

SEEDS = 60
"""Default number of seeded simulations within which a planted bug must be detected."""


@dataclass(frozen=True, slots=True)
class Bug:
    """A bug to plant. `change` takes the original object at `where` and returns a faulty replacement.

    If `found_by` lists tests, they run instead of the simulations.
    """

    name: str
    where: str
    change: Callable[[Any], Any]
    found_by: tuple[str, ...] = ()

    def plant(self) -> None:
        module_name, _, path = self.where.partition(":")
        owner: Any = import_module(module_name)
        *parents, name = path.split(".")
        for parent in parents:
            owner = getattr(owner, parent)
        setattr(owner, name, self.change(getattr(owner, name)))


def _one_more_in_parallel(original: Any) -> Any:
    def config_of(*args: Any) -> Any:
        config = original(*args)
        return msgspec.structs.replace(config, parallelism=config.parallelism + 1) if config.parallelism else config

    return config_of


def _forgets_failures(original: Any) -> Any:
    def full_pass(draft: Any, dirty: Any, args: Any) -> Any:
        for rollout in list(draft.rollouts.values()):
            draft.put(msgspec.structs.replace(rollout, failed=()))
        return original(draft, dirty, args)

    return full_pass


def _ignores_drains(original: Any) -> Any:
    def why_evicting(view: Any, node_id: Any) -> str:
        reason: str = original(view, node_id)
        return "" if "drain" in reason else reason

    return why_evicting


def _without_observations(original: Any) -> Any:
    return lambda self, pendings: original(self, [one for one in pendings if not one.is_observation])


def _without(code: str) -> Callable[[Any], Any]:
    return lambda filters: tuple(one for one in filters if one.code != code)


def _returns_false(_original: Any) -> Any:
    return lambda *_args, **_options: False


def _returns_true(_original: Any) -> Any:
    return lambda *_args, **_options: True


def _returns_empty(_original: Any) -> Any:
    return lambda *_args, **_options: ()


def _returns_none(_original: Any) -> Any:
    return lambda *_args, **_options: None


def _all_numbers(_original: Any) -> Any:
    return lambda filled: ((number, "") for number in count(1))


def _returns_zero(_original: Any) -> Any:
    return lambda *_args, **_options: 0


def _knows_the_host(original: Any) -> Any:
    def init(self: Any, *args: Any) -> None:
        original(self, *args)
        self.presence = Presence.AS_REPORTED

    return init


def _no_slots(_original: Any) -> Any:
    return lambda *_args: set()


def _keeps_held_resources(_original: Any) -> Any:
    return lambda described, held: held


def _all_equal(_original: Any) -> Any:
    return lambda info: (0, 0, 0)


def _renews_lease(original: Any) -> Any:
    def init(self: Any, boot: str, noted: Any = None) -> None:
        if noted is not None:
            noted = LeaseRecord(boot, seconds(asyncio.get_running_loop().time()), noted.duration)
        original(self, boot, noted)

    return init


def _no_wakeups(original: Any) -> Any:
    return lambda self, at, service: None


BUGS = (
    Bug("updates exceed their parallelism by one", "stackd.engine.update.rule:update_config_of", _one_more_in_parallel),
    Bug("the scheduler ignores port conflicts", "stackd.engine.schedule.filters:FILTERS", _without("schedule.port_in_use")),
    Bug("the scheduler uses unavailable nodes", "stackd.engine.schedule.filters:FILTERS", _without("schedule.not_ready")),
    Bug("drained nodes keep their tasks", "stackd.engine.slots.slots:node_eviction_reason", _ignores_drains),
    Bug("a new leader forgets the failures of an update", "stackd.engine.admit.dispatch:full_pass", _forgets_failures),
    Bug("restarts are not counted", "stackd.engine.orchestrate.lifecycle:attempts_after", _returns_empty),
    Bug("a replacement doesn't wait for the old task", "stackd.engine.slots.slot_set:still_stopping", _returns_none),
    Bug("a slot number is allocated twice", "stackd.engine.orchestrate.replicated:free_numbers", _all_numbers),
    Bug("node changes trigger no reconciliation", "stackd.engine.state.dirty:Dirty.mark_node", _returns_empty),
    Bug("agent sessions are never closed", "stackd.manager.dispatcher.session:AgentSession.end", _returns_empty),
    Bug("updates ignore depends_on", "stackd.engine.reconcile:waits_for_dependencies", _returns_false),
    Bug("a fenced task is replaced without waiting", "stackd.engine.slots.fence:_unreachable_since", _returns_zero),
    Bug("a forward clock jump ends a fence", "stackd.manager.core.writer:is_fencing", _returns_false),
    Bug("an agent restart renews the lease", "stackd.agent.tasks.lease:Lease.__init__", _renews_lease),
    Bug(
        "late reports move a task's state backwards",
        "stackd.engine.admit.commands.nodes.lifecycle:is_valid_transition",
        _returns_true,
    ),
    Bug(
        "a revision is marked converged immediately", "stackd.engine.outcome.service_outcomes:service_condition", _returns_none
    ),
    Bug(
        "a failed proposal drops status reports",
        "stackd.manager.core.inbox:Inbox.put_back",
        _without_observations,
        found_by=("tests/unit/manager/core/test_writer.py",),
    ),
    Bug("timers never fire", "stackd.manager.core.timers:Timers.add", _no_wakeups),
    Bug("agents keep tasks that are no longer assigned", "stackd.agent.tasks.task_set:TaskSet._departed", _returns_empty),
    Bug(
        "a restarted agent doesn't inspect its tasks", "stackd.agent.tasks.operations:TaskOperations.__init__", _knows_the_host
    ),
    Bug(
        "the end of a job's last attempt is ignored",
        "stackd.engine.slots.jobs.runs:_undetermined_slots",
        _no_slots,
        found_by=("tests/property/engine/test_job_properties.py",),
    ),
    Bug(
        "a removed generic resource is assigned again",
        "stackd.engine.schedule.node_info:still_offered",
        _keeps_held_resources,
        found_by=("tests/unit/engine/schedule/test_scheduling.py",),
    ),
    Bug(
        "prepared tasks never release their resources",
        "stackd.engine.update.turns:Turns._preempt_prepared",
        _returns_empty,
        found_by=("tests/unit/engine/update/test_stalled_updates.py",),
    ),
    Bug("an outdated spec counts as current", "stackd.engine.slots.slots:DesiredSpec.is_up_to_date", _returns_true),
    Bug(
        "a rolled-back revision counts as converged",
        "stackd.engine.outcome.members:_is_undone",
        _returns_false,
        found_by=("tests/simulation/test_commits.py",),
    ),
    Bug(
        "a changed source is deployed from a stale cache",
        "stackd.gitops.parsed_file:ParsedFile.is_current",
        _returns_true,
        found_by=("tests/simulation/test_commits.py",),
    ),
    Bug(
        "tasks are not spread",
        "stackd.engine.schedule.spread:rank",
        _all_equal,
        found_by=("tests/property/engine/test_placement_properties.py",),
    ),
)


def passes_unmodified(seed: int) -> bool:
    """Return True if the simulation passes without a planted bug. A seed that fails anyway cannot detect one."""
    logging.disable(logging.CRITICAL)
    from tests.support.simulator.history import play

    return not play(seed).error


def detect_bug(number: int, seeds: Sequence[int]) -> tuple[int, str]:
    """Plant a bug, and run the simulations and then the corner cases until one fails.

    Return the number of simulations that ran (-1 if the bug was not detected) and the failure message.
    """
    logging.disable(logging.CRITICAL)
    bug = BUGS[number]
    bug.plant()
    if bug.found_by:
        import pytest

        with redirect_stdout(StringIO()):
            failed = pytest.main(["-q", "-x", "-p", "no:cacheprovider", *bug.found_by]) != 0
        return (0, "the listed tests fail") if failed else (-1, "")
    from tests.support.simulator.history import play, play_scenario
    from tests.support.simulator.scenarios import SCENARIOS

    for played, seed in enumerate(seeds, start=1):
        if error := play(seed).error:
            return played, error
    return next(((len(seeds), f"{name}: {error}") for name in SCENARIOS if (error := play_scenario(name).error)), (-1, ""))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--processes", type=int, default=2)
    parser.add_argument("--only", default="", help="plant only bugs whose name contains this text")
    parser.add_argument("--seeds", type=int, default=SEEDS, help="simulations in which each bug must be detected")
    options = parser.parse_args()
    chosen = [number for number, bug in enumerate(BUGS) if options.only in bug.name]
    if not chosen:
        parser.error(f"no planted bug has {options.only!r} in its name")
    missed = 0
    with ProcessPoolExecutor(options.processes, get_context("spawn"), max_tasks_per_child=1) as pool:
        every = range(1, options.seeds + 1)
        good = [
            seed for seed, passed in zip(every, pool.map(passes_unmodified, every, chunksize=SEEDS // 2), strict=True) if passed
        ]
        print(f"{len(good)} of {options.seeds} simulations pass without a planted bug", flush=True)
        for number, (seeds, finding) in zip(chosen, pool.map(detect_bug, chosen, repeat(good)), strict=False):
            verdict = f"found after {seeds:>2} simulations: {finding[:140]}" if seeds >= 0 else "NOT FOUND"
            missed += seeds < 0
            print(f"{BUGS[number].name:<50} {verdict}", flush=True)
    print(f"{len(chosen) - missed} of {len(chosen)} planted bugs were found")
    return 1 if missed else 0


if __name__ == "__main__":
    sys.exit(main())
