"""Replay a repository's git history on a real cluster with stand-in images, and compare each commit's plan, the processes
that it replaced, and the difference in `docker stack config`.

Exit with 1 on a finding, and otherwise with 2 if a commit can't be judged. Needs root and a Docker client, but no engine.
"""

import argparse
import contextlib
import shutil
import signal
import sys
import tempfile
import time
from collections import Counter
from pathlib import Path

from tests.history.adapt import adapt_history
from tests.history.compare import FINDINGS, Kind, Verdict, result_of
from tests.history.replay import Replay
from tests.history.repository import Repository
from tests.history.stand_in import Watcher
from tests.support.hosts.cluster import cluster_of
from tests.support.hosts.warm_cli import WARM_CLI
from tests.support.needs import lack_of

LOGS = Path(__file__).parents[2] / "build/history"
PATTERNS = ("*compose*.yml", "*compose*.yaml", "*stack.yml", "*stack.yaml")
NEEDS = ("root", "net", "git", "docker-stack-config")


def main(arguments=None):
    options = _parse_arguments(arguments)
    options.logs.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="stackd-history-") as folder:
        scratch = Path(folder)
        (scratch / "host").mkdir()
        trees = adapt_history(Repository(options.repository), options.last, options.commits, options.stacks, scratch / "host")
        if len(trees) < 2:
            print(f"cannot replay {options.repository}: fewer than two commits change a stack; try --stacks", file=sys.stderr)
            return 2
        results = _replay(trees, scratch, options)
    print(*summarize(results), f"The commands and the daemons' logs are in {options.logs}", sep="\n")
    kinds = {verdict.kind for verdicts in results for verdict in verdicts}
    if kinds.intersection(FINDINGS):
        return 1
    return 2 if Kind.UNJUDGED in kinds else 0


def _parse_arguments(arguments):
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("repository", type=Path, help="a local git repository, which is only read")
    parser.add_argument("--last", default="HEAD", metavar="COMMIT", help="the last commit to replay (default: HEAD)")
    parser.add_argument("--commits", type=int, default=50, metavar="N", help="commits after the first deployment (default: 50)")
    parser.add_argument("--stacks", nargs="+", default=PATTERNS, metavar="PATTERN", help=f"default: {' '.join(PATTERNS)}")
    parser.add_argument("--broken", action="store_true", help="add a stack that crashes anew in two of three commits")
    parser.add_argument("--revert-group", default="alone", metavar="VALUE", help="for .stackd.yaml (default: alone)")
    parser.add_argument("--nodes", type=int, default=2, metavar="N", help="default: 2")
    parser.add_argument("--logs", type=Path, default=LOGS, metavar="FOLDER", help="default: build/history")
    options = parser.parse_args(arguments)
    if lack := next(filter(None, map(lack_of, NEEDS)), None):
        parser.error(f"cannot replay a history: {lack}")
    return options


def _replay(trees, scratch, options):
    """Deploy each tree, print what isn't simply deployed, and return the verdicts of each."""
    settings = {"revert_group": options.revert_group}
    results = []
    with contextlib.ExitStack() as stack:
        log = stack.enter_context((options.logs / "commands.log").open("w"))
        cluster = stack.enter_context(cluster_of(options.nodes))
        for node in cluster.nodes:
            stack.callback(shutil.copy, node.log, options.logs / f"{node.name}.log")
        cluster.form(managers=1)
        watcher = stack.enter_context(Watcher(scratch.name))
        replay = Replay(cluster, scratch, watcher, log, settings=settings, has_broken_stack=options.broken)
        replay.set_up(trees)
        for number, tree in enumerate(trees):
            began = time.monotonic()
            code, verdicts = replay.deploy(number, tree)
            results.append(verdicts)
            deployed = sum(verdict.kind is Kind.DEPLOYED for verdict in verdicts)
            facts = f"{deployed} services changed, exit code {code}, {time.monotonic() - began:.0f} s"
            print(f"{number:>3} {tree.origin[:7]} {result_of(verdicts)} ({facts}): {tree.subject[:60]!r}")
            for verdict in verdicts:
                if verdict.kind is not Kind.DEPLOYED:
                    print(f"      {verdict.kind} {verdict.service or verdict.stack}: {verdict.detail}")
            sys.stdout.flush()
            if any(verdict.kind is Kind.CRASHED for verdict in verdicts):
                break
    not_replayed = [[Verdict(Kind.UNJUDGED, "")] for _ in trees[len(results) :]]
    return results + not_replayed


def summarize(results):
    """Return the lines with the counts. A stack counts once for each commit in which it has a finding of a kind."""
    first, *later = results
    commits = Counter(map(result_of, later))
    changes = sum(verdict.kind is Kind.DEPLOYED for verdicts in later for verdict in verdicts)
    stacks = Counter(kind for verdicts in results for kind, _ in {(verdict.kind, verdict.stack) for verdict in verdicts})
    words = (Kind.DEPLOYED, Kind.REFUSED, Kind.UNJUDGED, "with findings")
    return [
        f"First deployment: {len({verdict.stack for verdict in first} - {''})} stacks, {result_of(first)}",
        f"{len(later)} commits: {', '.join(f'{commits[word]} {word}' for word in words)}; {changes} changes of services",
        f"Without cause: {', '.join(f'{stacks[kind]} {kind}' for kind in FINDINGS)}",
    ]


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the cluster is removed
    WARM_CLI.forks_daemons = False
    with WARM_CLI.enabled():
        sys.exit(main())
