"""Compare untidy stacks on earlier releases and on the checkout. Exit with 1 if one fails, waits or warns only now."""

import argparse
import json
import subprocess
import sys
import sysconfig

from tests.released.releases import RELEASES, Release, recorded_level
from tests.released.untidy.compare import STACKS, Result, find_faults

OBSERVE = "tests.released.untidy.observe"

OLDEST_LEVEL = 7
"""The feature level of version 1.1. Earlier ones have neither Compose's dialect nor `stackd restart`."""

DEFAULTS_LEVELS = {"1.2": 8, "1.3": 9}
"""The feature level of the first release that knows each `defaults` line."""


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--stacks", nargs="+", choices=STACKS, default=list(STACKS), metavar="NAME", help="default: all")
    names = parser.parse_args().stacks
    current = _observe("checkout", (sys.executable, "-m", OBSERVE), names)
    faults = []
    for commit in sorted(RELEASES, key=recorded_level):
        if known := [name for name in names if _needed_level(STACKS[name]) <= recorded_level(commit)]:
            command = Release(commit).script(OBSERVE, sysconfig.get_path("platlib"))  # for greenlet
            faults += find_faults(commit, _observe(commit, command, known), current)
    print(*faults, f"{len(names)} stacks, {len(faults)} faults", sep="\n")
    return 1 if faults else 0


def _needed_level(stack):
    line = stack.get("x-stackd", {}).get("defaults")
    return DEFAULTS_LEVELS[line] if line else OLDEST_LEVEL


def _observe(version, command, names):
    """Run `observe.py` with `command`, print its results, and return them by stack and step."""
    results = {}
    for name, steps in json.loads(subprocess.check_output([*command, *names])).items():
        results |= {(name, step): Result(*fields) for step, fields in steps.items()}
        cells = (f"{step}: {_describe(results[name, step]):<28}" for step in steps)
        print(f"{version:<9}{name:<26}", *cells, flush=True)
    return results


def _describe(result):
    time = "never" if result.seconds is None else f"{result.seconds} s"
    return f"exit {result.exit_code}, {time}, {len(result.problems)} problems"


if __name__ == "__main__":
    sys.exit(main())
