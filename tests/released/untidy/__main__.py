"""Compare untidy stacks and applications on earlier releases and on the checkout. Exit with 1 if one fares worse now.

Stacks are simulated. Applications run on real Docker, and need root. Without a selection, all of both are run.
"""

import argparse
import json
import signal
import subprocess
import sys
import sysconfig

from tests.released.releases import RELEASES, Release, recorded_level
from tests.released.untidy.compare import STACKS, WRONG_RESULTS, Result, compare_experiences, find_faults
from tests.released.untidy.histories import APPLICATIONS, COMMITS, list_steps
from tests.released.untidy.replay import LOGS, replay_all
from tests.support.hosts.node import STACKD
from tests.support.needs import lack_of

OBSERVE = "tests.released.untidy.observe"
CHECKOUT = "checkout"

OLDEST_LEVEL = 7
"""The feature level of version 1.1. Earlier ones have neither Compose's dialect nor `stackd restart`."""

DEFAULTS_LEVELS = {"1.2": 8, "1.3": 9}
"""The feature level of the first release that knows each `defaults` line."""

BUILDER_LEVEL = 9
LAUNCH_LEVEL = 10
NEW_KEYS_LEVEL = 11

NEEDS = ("root", "net", "docker", "busybox", "git", "haproxy", "postgres", "postgres-next", "applications")


def main():
    options = _parse_arguments()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the servers are removed
    releases = [options.old] if options.old else sorted(RELEASES, key=recorded_level)
    wrong_results = WRONG_RESULTS if options.new == CHECKOUT else ()  # the list describes the checkout
    faults = []
    if options.stacks:
        faults += _compare_stacks(options.stacks, releases, options.new, wrong_results)
    if options.applications:
        faults += _compare_applications(options.applications, options.commits, releases[-1], options.new, wrong_results)
    print(*faults, f"{len(faults)} faults", sep="\n")
    return 1 if faults else 0


def _parse_arguments():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--stacks", nargs="*", choices=STACKS, metavar="NAME", help="these stacks, or all")
    parser.add_argument("--applications", nargs="*", choices=APPLICATIONS, metavar="NAME", help="these applications, or all")
    parser.add_argument("--commits", nargs="+", choices=COMMITS, metavar="NAME", help="only these commits, with their reverts")
    parser.add_argument("--old", choices=RELEASES, help="default: each release for stacks, and the newest for applications")
    parser.add_argument("--new", choices=[*RELEASES, CHECKOUT], default=CHECKOUT, help="default: the checkout")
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


def _compare_stacks(names, releases, new, wrong_results):
    current = _observe(new, names)
    faults = []
    for commit in releases:
        if known := [name for name in names if _needed_level(STACKS[name]) <= recorded_level(commit)]:
            faults += find_faults(commit, _observe(commit, known), current, wrong_results)
    return faults


def _needed_level(stack):
    line = stack.get("x-stackd", {}).get("defaults")
    return DEFAULTS_LEVELS[line] if line else OLDEST_LEVEL


def _observe(version, names):
    """Run `observe.py` on a version, print its results, and return them by stack and step."""
    command = (sys.executable, "-m", OBSERVE)
    if version != CHECKOUT:
        release = Release(version)
        script = release.script(OBSERVE, sysconfig.get_path("platlib"))  # for greenlet
        command = ("env", f"RELEASED_TEST_SUPPORT={release.extract_test_support()}", *script)
    results = {}
    for name, steps in json.loads(subprocess.check_output([*command, *names])).items():
        results |= {(name, step): Result(*fields) for step, fields in steps.items()}
        cells = (f"{step}: {_describe(results[name, step]):<28}" for step in steps)
        print(f"{version:<9}{name:<26}", *cells, flush=True)
    return results


def _describe(result):
    time = "never" if result.seconds is None else f"{result.seconds} s"
    return f"exit {result.exit_code}, {time}, {len(result.problems)} problems"


# Applications


def _compare_applications(names, commits, old, new, wrong_results):
    known = []
    for name in names:
        needed_level = LAUNCH_LEVEL if APPLICATIONS[name].is_launched else BUILDER_LEVEL
        if recorded_level(old) < needed_level:
            print(f"{old:<9}{name:<26} skipped: this release can't launch or build it")
        else:
            known.append(name)
    if not known:
        return [f"{old} can deploy none of the applications"]

    def report(name, step, *experiences):
        pairs = zip((old, new), experiences, strict=True)
        lines = [f"{version:<9}{name:<26} {step}: {experience.describe()}\n" for version, experience in pairs]
        print("".join(lines), end="", flush=True)

    programs = [STACKD if version == CHECKOUT else Release(version).program for version in (old, new)]
    replay = replay_all(known, commits, programs, report, old_reads_new_keys=recorded_level(old) >= NEW_KEYS_LEVEL)
    print(f"The commands, the failed and slow requests, and the daemons' logs are in {LOGS}")
    return [*sorted(find_faults(old, replay.old, replay.new, wrong_results, compare_experiences)), *replay.errors]


if __name__ == "__main__":
    sys.exit(main())
