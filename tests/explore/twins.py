"""Guarantee 10: another stack never changes what a stack runs, or the result of its deployments.

The check needs no model of the right behavior. A history runs twice, with and without an event of the neighbour, and the owner
of `app` must see the same in both.
"""

import gc
import random
from functools import cache, partial

from tests.explore.checks.check import Check
from tests.explore.neighbours import EVENTS
from tests.explore.operations import NotApplicable
from tests.explore.run import MID_FLIGHT_SECONDS, Step
from tests.explore.search import Result, simulation, violation_for
from tests.explore.shapes import NEIGHBOUR, STACK

STEP_SECONDS = 60
"""Enough for a release to pass staging, fail and be reverted. A run can't wait for a neighbour to settle."""

HISTORIES = ("good crash", "crash good", "good stack-rollback", "crash stack-rollback", "good service-rollback")


def scenarios(events=EVENTS):
    """Yield the steps of each history with each event: before, in the middle of and after each step."""
    for history in HISTORIES:
        own = tuple(map(Step, history.split()))
        places = [(0, 0), *((place + 1, delay) for place in range(len(own)) for delay in (0, MID_FLIGHT_SECONDS))]
        for event in events:
            for place, delay in places:
                if event != f"{NEIGHBOUR}-busy" or (place and not delay):  # it costs as much as ten others
                    yield (*own[:place], Step(event, delay), *own[place:])


def jobs(shape, search):
    """Return the jobs that compare the twins of a shape, within the operations, the sample and the shard of `search`."""
    chosen = list(scenarios([one for one in EVENTS if one in search.operations]))
    if search.sample:
        chosen = random.Random(f"{search.seed}/{shape.name}").sample(chosen, min(search.sample, len(chosen)))
    chosen = chosen[search.shard[0] :: search.shard[1]]
    histories = dict.fromkeys(map(_own, chosen))
    return [partial(_compare_all, shape, [one for one in chosen if _own(one) == own], search.seed) for own in histories]


def _compare_all(shape, chosen, seed, report):
    gc.freeze()  # a collection would copy every page of the parent
    observe_alone = cache(_observe)
    for steps in chosen:
        try:
            violations = _first_difference(observe_alone(shape, _own(steps), seed), _observe(shape, steps, seed))
        except NotApplicable:
            continue
        except Exception as error:
            violations = violation_for(error)
        report(Result.of(shape, steps, violations))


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
    definitions, commands, seen = {}, [], []

    class Definitions(Check):
        def redefined(self, service, before, after):
            if service.startswith(STACK):
                definitions[service] = (*definitions.get(service, ()), after and after.build)

    def look(run):
        ours = [one for one in run.world.processes() if one.stack.startswith(STACK)]
        return {
            "what is deployed": dict(definitions),
            "what serves": sorted(one.build for one in run.serving()),
            "which migrations run": [one.build for one in ours if one.role == "migrate"],
            "which tasks start": sorted(one.build for one in ours if one.role == "web" and one.build.is_good),
            "an exit code": [one.exit_code for one in commands],
        }

    async def play(run):
        for number, step in enumerate(steps):
            await run.wait(step.delay or STEP_SECONDS * bool(number))
            if step.name in EVENTS:
                await run.perform(step)
                continue
            seen.append(look(run))
            before = len(run.commands)
            try:
                await run.perform(step)
            except NotApplicable as refusal:  # its twin must be refused too
                run.log("refused:", refusal)
            commands.extend(run.commands[before:])
        await run.wait(STEP_SECONDS)
        return [*seen, look(run)]

    with simulation(shape, seed, trace, checks=(Definitions,)) as (run, advance):
        return advance(play(run))
