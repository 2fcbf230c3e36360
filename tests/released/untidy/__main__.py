"""Compare untidy stacks and applications on the previous release and on the checkout. Exit with 1 if one fares worse now.

Stacks are simulated. Applications run on real Docker, and need root. Without a selection, all of both are run.
"""

import argparse
import json
import signal
import subprocess
import sys

from tests.released.releases import PREVIOUS_RELEASE, Release
from tests.released.untidy.compare import (
    STACKS,
    WRONG_RESULTS,
    Result,
    align_held_releases,
    compare_experiences,
    find_faults,
)
from tests.released.untidy.histories import APPLICATIONS, COMMITS, list_steps
from tests.released.untidy.replay import LOGS, replay_all
from tests.support.hosts.node import STACKD
from tests.support.needs import lack_of

OBSERVE = "tests.released.untidy.observe"
CHECKOUT = "checkout"

NEEDS = ("root", "net", "docker", "busybox", "git", "haproxy", "postgres", "postgres-next", "applications")


def main():
    options = _parse_arguments()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the servers are removed
    release = Release(PREVIOUS_RELEASE)
    faults = []
    if options.stacks:
        faults += _compare_stacks(options.stacks, release)
    if options.applications:
        faults += _compare_applications(options.applications, options.commits, release)
    print(*faults, f"{len(faults)} faults", sep="\n")
    return 1 if faults else 0


def _parse_arguments():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--stacks", nargs="*", choices=STACKS, metavar="NAME", help="these stacks, or all")
    parser.add_argument("--applications", nargs="*", choices=APPLICATIONS, metavar="NAME", help="these applications, or all")
    parser.add_argument("--commits", nargs="+", choices=COMMITS, metavar="NAME", help="only these commits, with their reverts")
    options = parser.parse_args()
    if options.commits and options.applications is None:
        options.applications = []
    if options.stacks is None and options.applications is None:
        options.stacks = []
        options.applications = []
    if options.stacks == []:
        options.stacks = list(STACKS)
    options.commits = options.commits or list(COMMITS)
    if options.applications == []:
        options.applications = [name for name in APPLICATIONS if list_steps(APPLICATIONS[name], options.commits)]
    for name in options.applications or ():
        if not list_steps(APPLICATIONS[name], options.commits):
            parser.error(f"the history of {name} has none of these commits")
    if options.applications and (lack := next(filter(None, map(lack_of, NEEDS)), None)):
        parser.error(f"cannot run applications: {lack}; --stacks runs only the simulated stacks")
    return options


# Stacks


def _compare_stacks(names, release):
    stacks = {name: STACKS[name] for name in names}
    old = _observe(release.commit, release.simulation(OBSERVE), stacks)
    new = _observe(CHECKOUT, (sys.executable, "-m", OBSERVE), stacks)
    return list(find_faults(old, new, WRONG_RESULTS))


def _observe(label, command, stacks):
    """Run a command for `observe.py`, print its results, and return them by stack and step."""
    results = {}
    for name, steps in json.loads(subprocess.check_output(command, input=json.dumps(stacks), text=True)).items():
        results |= {(name, step): Result(*fields) for step, fields in steps.items()}
        cells = (f"{step}: {_describe(results[name, step]):<28}" for step in steps)
        print(f"{label:<10}{name:<27}", *cells, flush=True)
    return results


def _describe(result):
    time = "never" if result.seconds is None else f"{result.seconds} s"
    return f"exit {result.exit_code}, {time}, {len(result.problems)} problems"


# Applications


def _compare_applications(names, commits, release):
    def report(name, step, *experiences):
        pairs = zip((release.commit, CHECKOUT), experiences, strict=True)
        lines = [f"{version:<9}{name:<26} {step}: {experience.describe()}\n" for version, experience in pairs]
        print("".join(lines), end="", flush=True)

    replay = replay_all(names, commits, (release.program, STACKD), report)
    print(f"The commands, the failed and slow requests, and the daemons' logs are in {LOGS}")
    old = align_held_releases(replay.old, replay.new)
    return [*sorted(find_faults(old, replay.new, WRONG_RESULTS, compare_experiences)), *replay.errors]


if __name__ == "__main__":
    sys.exit(main())
