"""Injects seeded faults into a mirrored service on two emulated machines, and checks that no confirmed commit is lost.

Each case is added to a record. A later call skips those that have passed, on whichever commit, and runs the rest.
"""

from __future__ import annotations

import argparse
import itertools
import json
import os
import random
import signal
import statistics
import time
from pathlib import Path

from tests.vm.guest import NAMESPACE, output_of
from tests.vm.image import CHECKOUT
from tests.vm.mirrors.cluster import Cluster, say
from tests.vm.mirrors.faults import FAULTS
from tests.vm.mirrors.operations import OPERATIONS, follow_guide
from tests.vm.mirrors.trial import Trial
from tests.vm.mirrors.workloads import WORKLOADS

_GUEST_LEADS = 0.4
"""The share of the faults before which a guest is made the leader."""


def plan_faults(seed, count):
    """Return the faults of a seed. Each kind comes once before any comes again."""
    generator = random.Random(seed)
    rounds = (generator.sample(FAULTS, len(FAULTS)) for _ in itertools.count())
    return list(itertools.islice(itertools.chain.from_iterable(rounds), count))


def plan_cases(options):
    """Return the cases that the options ask for, by the name that they have in the record."""
    prefix = f"{options.workload}/{options.executor}"
    if options.operations:
        cases = {f"{prefix}/{operation.__name__}": operation for operation in OPERATIONS}
    else:
        faults = enumerate(plan_faults(options.seed, options.count), 1)
        cases = {f"{prefix}/seed-{options.seed}/{number}-{fault.__name__}": fault for number, fault in faults}
    return {name: case for name, case in cases.items() if not options.only or any(text in name for text in options.only)}


def read_passed(record):
    results = map(json.loads, record.read_text().splitlines() if record.exists() else ())
    return {result["case"]: result for result in results if not result["error"]}


def run_case(trial, name, case, commit, record):
    generator = random.Random(name)
    if case in FAULTS and generator.random() < _GUEST_LEADS:
        trial.cluster.elect_guest()
        trial.wait_until_whole()
    time.sleep(generator.uniform(0, 5))
    result = {"case": name, "commit": commit, "primary": trial.primary.name, "leader": trial.cluster.find_leader(), "error": ""}
    say(f"{name}: the primary is {result['primary']}, and the leader {result['leader']}")
    trial.figures = {}
    began_at = time.time()
    last_before = trial.ledger.commits[-1].confirmed_at
    try:
        case(trial)
        say("the case has ended; checking")
        trial.check_everything()
    except BaseException as error:
        result["error"] = repr(error)
        raise
    finally:
        times = [last_before, *(commit.confirmed_at for commit in trial.ledger.sent_after(began_at))]
        result["seconds"] = round(time.time() - began_at)
        result["confirmed"] = len(times) - 1
        result["longest_pause"] = round(max((later - earlier for earlier, later in itertools.pairwise(times)), default=0), 1)
        result["load"] = round(os.getloadavg()[1], 1)
        with record.open("a") as file:
            print(json.dumps(result | trial.figures), file=file)
        say(json.dumps(result | trial.figures))


def run_cases(cases, options):
    commit = output_of("git", "-C", CHECKOUT, "describe", "--always", "--dirty", "--exclude=*")
    keeps = bool(os.environ.get("STACKD_VM_KEEP"))
    cluster = Cluster(options.directory, options.executor)
    trial = Trial(cluster, WORKLOADS[options.workload])
    try:
        if keeps and cluster.is_on:
            cluster.resume()
        else:
            cluster.start(max(CHECKOUT.glob("stackd_*_amd64.deb"), key=os.path.getmtime))
        with open(f"/run/netns/{NAMESPACE}") as namespace:
            os.setns(namespace, os.CLONE_NEWNET)
        with trial.running(has_mirror=follow_guide not in cases.values()):
            for name, case in cases.items():
                run_case(trial, name, case, commit, options.record)
    finally:
        if not keeps:
            cluster.stop()


def summarize(cases, passed):
    results = [passed[name] for name in cases if name in passed]
    commits = ", ".join(sorted({result["commit"] for result in results})) or "no commit"
    print(f"{len(results)} of {len(cases)} cases have passed, on {commits}")
    if results:
        print(f"{sum(result['confirmed'] for result in results)} commits were confirmed during them, and none was lost")
    failovers = [result["failover"] for result in results if "failover" in result]
    for part in failovers[0] if failovers else ():
        seconds = [failover[part] for failover in failovers]
        print(f"{part:12} median {statistics.median(seconds):5.1f} s, {min(seconds)} to {max(seconds)} in {len(seconds)} cases")


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.vm.mirrors", description=__doc__)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--count", type=int, default=50, help="the number of faults, including those that have passed")
    parser.add_argument("--workload", choices=WORKLOADS, default="postgres", help="uploads are files and rows of SQLite")
    parser.add_argument("--executor", choices=("process", "docker"), default="process")
    parser.add_argument("--operations", action="store_true", help="run what users do to a mirror, in place of the faults")
    parser.add_argument("--only", nargs="+", metavar="TEXT", help="run only the cases with one of these texts in their name")
    parser.add_argument("--summary", action="store_true", help="show what has passed, and run nothing")
    parser.add_argument("--directory", type=Path, default=CHECKOUT / "build/mirrors", help="for the disks and logs")
    parser.add_argument("--record", type=Path, help="default: record.jsonl in that directory")
    options = parser.parse_args()
    options.directory = options.directory.resolve()
    options.directory.mkdir(parents=True, exist_ok=True)
    options.record = options.record or options.directory / "record.jsonl"
    signal.signal(signal.SIGTERM, signal.default_int_handler)

    cases = plan_cases(options)
    if not cases:
        parser.error("no case has such a name")
    passed = read_passed(options.record)
    left = {name: case for name, case in cases.items() if name not in passed}
    try:
        if left and not options.summary:
            run_cases(left, options)
    finally:
        summarize(cases, read_passed(options.record))


if __name__ == "__main__":
    main()
