"""Search short sequences of operations for violations of the guarantees, or replay one scenario. Exits with 1 on a violation.

examples:
  python -m tests.explore                             every pair of operations on every shape
  python -m tests.explore --depth 3                   every triple of release operations on the main shapes
  python -m tests.explore --depth 5 --sample 50       50 random sequences on each shape
  python -m tests.explore stop-first sick +good       trace a scenario; "+" starts a step while the previous is in flight
"""

import argparse
import logging
import os
import sys
from collections import defaultdict

from tests.explore.operations import OPERATIONS, RELEASE_OPERATIONS, NotApplicable
from tests.explore.search import Search, parse_scenario, replay
from tests.explore.shapes import MAIN_SHAPES, SHAPES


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


def _search(options):
    is_deep = options.depth > 2 and not options.sample
    operations = options.operations or (RELEASE_OPERATIONS if is_deep else tuple(OPERATIONS))
    search = Search(operations, options.depth, options.seed, options.sample, options.shard)
    total = failed = 0
    for name in options.shapes or (MAIN_SHAPES if is_deep else SHAPES):
        results = sorted(search.results(SHAPES[name]), key=lambda one: (one.scenario.count(" "), one.scenario.count("+")))
        by_rule = defaultdict(list)
        for result in results:
            for rule in result.violations:
                by_rule[rule].append(result)
        count = sum(bool(one.violations) for one in results)
        total, failed = total + len(results), failed + count
        print(f"{name}: {len(results)} sequences, {count} with violations")
        for rule, found in sorted(by_rule.items()):
            print(f"  {rule} ({len(found)})")
            for one in found[: options.show]:
                print(f"    python -m tests.explore --seed {options.seed} {one.scenario}  # {one.violations[rule]}")
        sys.stdout.flush()
    print(f"{total} sequences, {failed} with violations, {sum(os.times()[:4]):.0f} CPU seconds")
    return int(failed > 0 or total == 0)


def main():
    parser = argparse.ArgumentParser("tests.explore", description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("scenario", nargs="*", help="a shape and steps to replay")
    parser.add_argument("--depth", type=int, default=2, help="operations in a sequence (default: 2)")
    parser.add_argument("--shapes", type=_names_from(SHAPES), metavar="A,B", help="search only these shapes")
    parser.add_argument("--operations", type=_names_from(OPERATIONS), metavar="A,B", help="use only these operations")
    parser.add_argument("--sample", type=int, default=0, metavar="N", help="try N random sequences on each shape")
    parser.add_argument("--seed", type=int, default=1, help="seed of the hosts' delays and of the sample (default: 1)")
    parser.add_argument("--shard", type=_shard, default=(0, 1), metavar="K/N", help="run the Kth of N parts")
    parser.add_argument("--show", type=int, default=1, metavar="N", help="print the N shortest scenarios of each violation")
    options = parser.parse_args()
    logging.disable(logging.CRITICAL)
    if not (scenario := " ".join(options.scenario)):
        return _search(options)
    try:
        parse_scenario(scenario)
    except ValueError as error:
        parser.error(str(error))
    try:
        return int(bool(replay(scenario, options.seed, print)))
    except NotApplicable as error:
        parser.error(f"the last step shown is not possible there: {error}")


if __name__ == "__main__":
    sys.exit(main())
