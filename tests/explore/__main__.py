"""Search short sequences of operations for violations of the guarantees, or replay one scenario. Exits with 1 on a violation.

examples:
  python -m tests.explore                             triples on the small shapes, pairs on the others, and the twin runs
  python -m tests.explore --shapes twins              only the twin runs
  python -m tests.explore --depth 3                   every triple of release operations on the main shapes
  python -m tests.explore --depth 5 --sample 50       50 random sequences on each shape
  python -m tests.explore stop-first sick +good       trace a scenario; "+" starts a step while the previous is in flight
"""

import argparse
import logging
import os
import sys
from collections import Counter, defaultdict
from dataclasses import dataclass, replace
from functools import partial

from stackd.cli.main import cli
from tests.explore import twins
from tests.explore.operations import OPERATIONS, RELEASE_OPERATIONS, NotApplicable
from tests.explore.processes import reports_of
from tests.explore.search import Result, Search, parse_scenario, replay, violation_for
from tests.explore.shapes import MAIN_SHAPES, SHAPES, TWIN_SHAPES, shape_named

GROUPS = {
    "generated": [name for name, shape in SHAPES.items() if shape.is_generated],
    "features": [name for name, shape in SHAPES.items() if not shape.is_generated and not shape.triples],
    "triples": [name for name, shape in SHAPES.items() if shape.triples],
    "twins": list(TWIN_SHAPES),
}

WARM_UP = "pipeline crash"
"""A scenario that runs before the first fork, so that not every process has to import modules and fill caches."""


def _shapes(text):
    try:
        return [shape_named(name) for word in text.split(",") for name in GROUPS.get(word, [word])]
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from error


def _positive(text):
    if int(text) < 1:
        raise argparse.ArgumentTypeError("must be at least 1")
    return int(text)


def _names_from(known):
    def parse(text):
        if unknown := set(text.split(",")) - set(known):
            raise argparse.ArgumentTypeError(f"unknown: {', '.join(sorted(unknown))}; choose from {', '.join(known)}")
        return tuple(text.split(","))

    return parse


def _shard(text):
    part, parts = map(int, text.split("/"))
    if not 1 <= part <= parts:
        raise argparse.ArgumentTypeError("K must be between 1 and N")
    return part - 1, parts


@dataclass
class _Tally:
    jobs_left: int = 0
    sequences: int = 0
    failed: int = 0
    cpu_seconds: float = 0

    def __str__(self):
        return f"{self.sequences} sequences, {self.failed} with violations, {self.cpu_seconds:.0f} CPU seconds"


def _cpu_seconds():
    return sum(os.times()[:4])


def _timed(shape, job, report):
    """Run a job, and report its CPU time last. A shape that can't be set up is a finding, and doesn't end the search."""
    try:
        job(report)
    except BrokenPipeError:
        raise
    except Exception as error:
        report(Result.of(shape, (), violation_for(error)))
    report((shape.name, _cpu_seconds()))


def _jobs(options):
    """Yield each shape with its jobs."""
    is_deep = options.depth > 2 and not options.sample
    operations = options.operations or (RELEASE_OPERATIONS if is_deep else tuple(OPERATIONS))
    is_spread = not (options.all_pairs or options.operations)
    search = Search(operations, options.depth, options.seed, options.sample, options.shard, is_spread)
    part, parts = options.shard
    for shape in options.shapes or map(shape_named, MAIN_SHAPES if is_deep else SHAPES | TWIN_SHAPES):
        if shape.has_neighbour:
            yield shape, twins.jobs(shape, search)
        else:
            shards = ((part + worker * parts, parts * options.jobs) for worker in range(options.jobs))
            yield shape, [partial(replace(search, shard=shard).walk, shape) for shard in shards]


def _search(options):
    def describe(scenario, details):
        return f"    python -m tests.explore --seed {options.seed} {scenario}  # {details}"

    for name in cli.list_commands(None):
        cli.get_command(None, name)
    replay(WARM_UP, checks_invariants=False)
    jobs = dict(_jobs(options))
    by_rule, shown, tallies = defaultdict(list), Counter(), {shape.name: _Tally(len(own)) for shape, own in jobs.items()}
    for scenario, news in reports_of((partial(_timed, shape, job) for shape, own in jobs.items() for job in own), options.jobs):
        tally = tallies[shape := scenario.split()[0]]
        if isinstance(news, float):
            tally.jobs_left, tally.cpu_seconds = tally.jobs_left - 1, tally.cpu_seconds + news
            if not tally.jobs_left:
                print(f"[{sum(not one.jobs_left for one in tallies.values())}/{len(tallies)}] {shape}: {tally}", flush=True)
            continue
        tally.sequences, tally.failed = tally.sequences + 1, tally.failed + bool(news)
        for rule, details in news.items():
            by_rule[rule].append((scenario, details))
            shown[shape, rule] += 1
            if shown[shape, rule] <= options.show:
                print(f"violated: {rule}\n{describe(scenario, details)}", flush=True)
    if by_rule:
        print("\nThe shortest scenarios:")
    for rule, found in sorted(by_rule.items()):
        found.sort(key=lambda one: (*map(one[0].count, " +."), one[0]))
        print(f"  {rule} ({len(found)})", *(describe(*one) for one in found[: options.show]), sep="\n")
    total, failed = sum(one.sequences for one in tallies.values()), sum(one.failed for one in tallies.values())
    if failed:
        print("To search their shapes again: --shapes", ",".join(name for name, one in tallies.items() if one.failed))
    print(_Tally(0, total, failed, _cpu_seconds()))
    return int(failed > 0 or total == 0)


def main():
    parser = argparse.ArgumentParser("tests.explore", description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("scenario", nargs="*", help="a shape and steps to replay")
    parser.add_argument("--depth", type=int, default=2, help="operations in a sequence (default: 2, on small shapes 3)")
    parser.add_argument("--shapes", type=_shapes, metavar="A,B", help=f"search only these shapes, or {', '.join(GROUPS)}")
    parser.add_argument("--operations", type=_names_from(OPERATIONS), metavar="A,B", help="use only these operations")
    parser.add_argument("--sample", type=int, default=0, metavar="N", help="try N random sequences on each shape")
    parser.add_argument("--seed", type=int, default=1, help="seed of the hosts' delays and of the sample (default: 1)")
    parser.add_argument("--shard", type=_shard, default=(0, 1), metavar="K/N", help="run the Kth of N parts")
    parser.add_argument("--show", type=int, default=1, metavar="N", help="print the N shortest scenarios of each violation")
    parser.add_argument("--all-pairs", action="store_true", help="try every pair and twin run on every shape; takes hours")
    cores = len(os.sched_getaffinity(0))
    parser.add_argument("--jobs", type=_positive, default=cores, metavar="N", help="processes to use (default: one per core)")
    options = parser.parse_args()
    logging.disable(logging.CRITICAL)
    if not (scenario := " ".join(options.scenario)):
        return _search(options)
    try:
        shape, steps = parse_scenario(scenario)
    except ValueError as error:
        parser.error(str(error))
    try:
        found = (
            twins.compare(shape, steps, options.seed, print) if shape.has_neighbour else replay(scenario, options.seed, print)
        )
    except NotApplicable as error:
        parser.error(f"the last step shown is not possible there: {error}")
    for rule, details in found.items():
        print(f"violated: {rule}: {details}")
    return int(bool(found))


if __name__ == "__main__":
    sys.exit(main())
