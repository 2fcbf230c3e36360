"""Guarantee 10: another stack never changes what a stack runs, or the result of its deployments.

The check needs no model of the right behavior. A history runs twice, with and without an event of the neighbour, and the owner
of `app` must see the same in both. Without `revert_group: all`, the event may be part of the owner's own commit. Only that
commit's result may then differ, because it covers both stacks.
"""

import gc
import random
from collections import defaultdict
from contextlib import contextmanager
from functools import partial
from unittest.mock import ANY

from stackd.api.control.commits import COMMIT_RESULT, CommitResultRequest
from stackd.api.control.releases import RELEASES, ReleasesRequest
from stackd.api.control.service import STACKS
from stackd.api.rpc.method import Empty
from tests.explore.checks.check import Check
from tests.explore.neighbours import EVENTS, JOINING_EVENTS
from tests.explore.operations import NotApplicable
from tests.explore.processes import call_in_copy
from tests.explore.run import MID_FLIGHT_SECONDS, Step
from tests.explore.search import Result, simulation, violation_for
from tests.explore.shapes import NEIGHBOUR, SOURCE, STACK

STEP_SECONDS = 60
"""Enough for a release to pass staging, fail and be reverted. A run can't wait for a neighbour to settle."""

TWIN_SPREAD = 4
"""A shape gets one of this many scenarios, unless all are asked for."""

HISTORIES = ("good crash", "crash good", "good stack-rollback", "crash stack-rollback", "good service-rollback")

ALONE_HISTORIES = ("good readme", "good +new-leader good")
"""Further histories of a stack that is reverted alone: a commit that changes no stack, and a revert by the next leader."""

GATED_HISTORIES = {
    "window": ("good open-window", "crash open-window", "crash open-window good"),
    "approval": ("good approve", "crash approve", "crash approve good"),
}


def scenarios(shape, events=EVENTS):
    """Yield the steps of each history with each event: before, in the middle of and after each step."""
    histories = GATED_HISTORIES.get(shape.gate, HISTORIES)
    if not (shape.reverts_together or shape.gate or shape.is_applied):
        histories += ALONE_HISTORIES
    for history in histories:
        own = tuple(map(Step.parse, history.split()))
        places = [(0, 0), *((place + 1, delay) for place in range(len(own)) for delay in (0, MID_FLIGHT_SECONDS))]
        for event in events:
            for place, delay in places:
                if _is_worth_trying(shape, Step(event, delay), own[:place], own[place:]):
                    yield (*own[:place], Step(event, delay), *own[place:])


def _is_worth_trying(shape, event, before, after):
    if after and after[0].delay:  # the event would change what that step interrupts
        return False
    if event.name in JOINING_EVENTS:
        return bool(not shape.reverts_together and after and after[0].name in ("good", "crash") and not event.delay)
    if event.name == f"{NEIGHBOUR}-busy":  # it costs as much as ten others
        return bool(before and not event.delay)
    return True


def jobs(shape, search):
    """Return the jobs that compare the twins of a shape, within the operations, the sample and the shard of `search`."""
    chosen = list(scenarios(shape, [one for one in EVENTS if one in search.operations]))
    if search.sample:
        chosen = random.Random(f"{search.seed}/{shape.name}").sample(chosen, min(search.sample, len(chosen)))
    elif search.is_spread:
        chosen = [steps for steps in chosen if search.draws(shape, steps, TWIN_SPREAD)]
    chosen = chosen[search.shard[0] :: search.shard[1]]
    openings = defaultdict(list)
    for steps in chosen:
        openings[_own(steps)[0]].append(steps)
    return [partial(_compare_all, shape, alike, search.seed) for alike in openings.values()]


def _compare_all(shape, chosen, seed, report):
    """Compare each sequence with its twin. The process forks wherever two of them part."""
    gc.disable()  # a collection would copy every page of the parent
    alone = {own: _observe(shape, own, seed) for own in dict.fromkeys(map(_own, chosen))}

    def continue_from(done):
        following = dict.fromkeys(steps[len(done)] for steps in chosen if steps[: len(done)] == done and steps != done)
        waited = 0
        for step in sorted(following, key=owner.pause_before):
            owner.wait(owner.pause_before(step) - waited)
            waited = owner.pause_before(step)
            work = partial(branch, (*done, step))
            call_in_copy(work) if len(following) > 1 else work()

    def branch(steps):
        try:
            owner.perform(steps[-1])
            if steps in chosen:
                report(Result.of(shape, steps, _first_difference(alone[_own(steps)], owner.finish())))
            else:
                continue_from(steps)
        except NotApplicable:
            pass
        except ChildProcessError, BrokenPipeError:
            raise
        except Exception as error:
            report(Result.of(shape, steps, violation_for(error)))

    with _watched(shape, seed) as owner:
        continue_from(())


def compare(shape, steps, seed=1, trace=None):
    """Run the steps with and without the neighbour's, and return the violations. Raises NotApplicable."""
    return _first_difference(_observe(shape, _own(steps), seed), _observe(shape, steps, seed, trace))


def _own(steps):
    return tuple(one for one in steps if one.name not in EVENTS)


def _first_difference(alone, beside):
    for number, (expected, seen) in enumerate(zip(alone, beside, strict=True)):
        for what in expected:
            if seen[what] != expected[what]:
                return {f"10: a neighbour changes {what}": f"after own step {number}: {seen[what]}, alone {expected[what]}"}
    return {}


def _observe(shape, steps, seed, trace=None):
    """Return what the owner sees before each of their steps, and at the end."""
    with _watched(shape, seed, trace) as owner:
        for step in steps:
            owner.wait(owner.pause_before(step))
            owner.perform(step)
        return owner.finish()


@contextmanager
def _watched(shape, seed, trace=None):
    definitions = {}

    class Definitions(Check):
        def redefined(self, service, before, after):
            if service.startswith(STACK):
                definitions[service] = (*definitions.get(service, ()), after and after.build)

    with simulation(shape, seed, trace, checks=(Definitions,)) as (run, advance):
        yield _Owner(run, advance, definitions)


class _Owner:
    """Performs steps, and notes what the owner of `app` sees."""

    def __init__(self, run, advance, definitions):
        self._run, self._advance, self._definitions = run, advance, definitions
        self._commands, self._seen, self._has_begun = [], [], False
        self._joint_commands = []

    def pause_before(self, step):
        return step.delay or STEP_SECONDS * self._has_begun

    def wait(self, seconds):
        self._advance(self._run.wait(seconds))

    def perform(self, step):
        run, before, self._has_begun = self._run, len(self._run.commands), True
        if step.name in EVENTS:
            self._advance(self._post_statuses())
            self._advance(run.perform(step))
            return
        self._seen.append(self._look())
        is_joint = bool(run.joining_files)
        try:
            self._advance(run.perform(step))
        except NotApplicable as refusal:  # its twin must be refused too
            run.log("refused:", refusal)
        # An approval is for all stacks that wait, and so is its exit code. The releases are compared instead.
        self._commands += [command for command in run.commands[before:] if "approve" not in command.arguments]
        if is_joint:
            self._joint_commands += run.commands[before:]

    async def _post_statuses(self):
        """Let the git host hear of a commit before the next one arrives."""
        self._run.world.commit_statuses()

    def finish(self):
        self.wait(STEP_SECONDS)
        return [*self._seen, self._look()]

    def _look(self):
        ours = [one for one in self._run.world.processes() if one.stack.startswith(STACK)]
        return {
            "what is deployed": dict(self._definitions),
            "what serves": sorted(one.build for one in self._run.serving()),
            "which migrations run": [one.build for one in ours if one.role == "migrate"],
            "which tasks start": sorted(one.build for one in ours if one.role == "web" and one.build.is_good),
            "an exit code": [ANY if one in self._joint_commands else one.exit_code for one in self._commands],
            **self._advance(self._reports()),
        }

    async def _reports(self):
        world = self._run.world
        stack = next(stack for stack in (await world.call(STACKS, Empty())).items if stack.name == STACK)
        reports = {"the sync state": stack.sync}
        if self._run.shape.gate and self._commands:
            own = CommitResultRequest(source=SOURCE, commit=self._commands[0].commit)
            reports["the result of a commit"] = (await world.call(COMMIT_RESULT, own)).state
            reports["the status of a commit"] = world.commit_statuses().get(own.commit)
            releases = await world.call(RELEASES, ReleasesRequest(stack=STACK))
            if self._commands[0] in self._joint_commands:
                own = CommitResultRequest(source=SOURCE, commit=own.commit, stacks=(STACK,))
                reports["the result of a commit"] = (await world.call(COMMIT_RESULT, own)).state
                reports["the status of a commit"] = ANY
            reports["the results of releases"] = [release.result for release in releases.items]
        return reports
