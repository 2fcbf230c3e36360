"""Make small random changes in all packages, and report which ones the unit tests detect.

    python -m tests.mutants.generated --seed 1 --count 60

The tests run once on a copy of the checkout, to find those that reach each change. Only these then run with it. A survivor is
either untested or changes no behavior. The rate is a lower bound: it ignores the processes that tests start.
"""

import argparse
import ast
import json
import os
import random
import re
import shutil
import subprocess
import sys
import tempfile
from collections import Counter, defaultdict
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import NamedTuple

from tests.mutants.mutations import describe, mutate, sites_in, with_probes
from tests.mutants.reach import PROBE, RESULT_FILE

ROOT = Path(__file__).resolve().parents[2]

DEFAULT_TESTS = ("tests/unit", "--ignore=tests/unit/project")
"""The checks of the repository read the source, so they would object to any change."""

TESTS_PER_MUTANT = 150
"""Thousands of tests reach some lines. Those nearest to the changed module are tried."""

PYTEST = ("-m", "pytest", "-q", "--tb=short", "-p", "no:cacheprovider", "--hypothesis-profile=mutants", "--timeout=120")


class Mutant(NamedTuple):
    """The mutation with the index `number` in a module. `file` is relative to stackd/."""

    file: str
    number: int
    line: int


def find_mutants(project, only=""):
    """Yield every mutant of the modules whose path contains `only`."""
    package = project / "stackd"
    for path in sorted(package.rglob("*.py")):
        file = str(path.relative_to(package))
        if only in file:
            for number, site in enumerate(sites_in(ast.parse(path.read_text()))):
                yield Mutant(file, number, site.statement.lineno)


@contextmanager
def rewritten(path, change, argument):
    """Replace a module's source with `change(source, argument)` for the duration of the block."""

    def write(text):
        path.write_text(text)
        for cached in path.parent.glob(f"__pycache__/{path.stem}.*"):
            cached.unlink()  # two versions may have the same size and time

    original = path.read_text()
    write(change(original, argument))
    try:
        yield
    finally:
        write(original)


def failed_tests(project, *arguments):
    """Run pytest, and return the IDs of the tests that failed. Exit if it couldn't run any."""
    variables = os.environ | {"PYTHONPATH": os.pathsep.join((str(project), str(ROOT)))}
    command = (sys.executable, *PYTEST, *arguments)
    done = subprocess.run(command, cwd=project, env=variables, capture_output=True, text=True, check=False)
    failed = re.findall(r"^(?:FAILED|ERROR) (tests/[^\s\[]+)", done.stdout, re.MULTILINE)
    if done.returncode and not failed:
        sys.exit(f"cannot run the tests:\n{done.stdout[-3000:]}{done.stderr[-3000:]}")
    return failed


def reaching_tests(project, mutants, selection):
    """Return the tests that execute each mutant's statement."""
    probes = defaultdict(dict)
    for index, mutant in enumerate(mutants):
        probes[mutant.file][mutant.number] = PROBE.format(index)
    with ExitStack() as stack:
        for file, statements in probes.items():
            stack.enter_context(rewritten(project / "stackd" / file, with_probes, statements))
        for test in failed_tests(project, "-p", "tests.mutants.reach", *selection):
            print(f"warning: {test} fails without a mutation", flush=True)
    found = json.loads((project / RESULT_FILE).read_text())
    return {mutant: found.get(str(index), []) for index, mutant in enumerate(mutants)}


def nearest_tests(mutant, tests):
    """Choose the test functions whose names have most words in common with the mutant's path."""
    words = set(re.findall("[a-z]+", mutant.file))
    functions = dict.fromkeys(test.partition("[")[0] for test in tests)  # the IDs of parameters may differ between runs
    ranked = sorted(functions, key=lambda test: -len(words.intersection(re.findall("[a-z]+", test))))
    return ranked[:TESTS_PER_MUTANT]


def judge(project, mutant, tests):
    """Return "detected" if a test fails with the mutant and passes without it, or else why the mutant survives."""
    if not tests:
        return "unreached"
    with rewritten(project / "stackd" / mutant.file, mutate, mutant.number):
        failed = failed_tests(project, "-x", *nearest_tests(mutant, tests))
    if failed and not failed_tests(project, *failed):
        return "detected"
    return "survived"


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--count", type=int, default=60, help="number of mutants to test; 0 for all")
    parser.add_argument("--only", default="", help="mutate only modules whose path contains this text")
    parser.add_argument("--tests", nargs="+", default=DEFAULT_TESTS, metavar="PATH", help="default: the unit tests")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="stackd-mutants-") as directory:
        project = Path(directory) / "checkout"
        shutil.copytree(ROOT, project, ignore=shutil.ignore_patterns(".venv", ".git", ".*_cache", "__pycache__", "build"))
        every = list(find_mutants(project, options.only))
        if not every:
            parser.error("no module matches --only")
        sample = random.Random(options.seed).sample(every, min(options.count or len(every), len(every)))
        print(f"Seed {options.seed}: looking for the tests that reach {len(sample)} of {len(every)} mutants", flush=True)
        verdicts = Counter()
        for mutant, tests in reaching_tests(project, sample, options.tests).items():
            verdict = judge(project, mutant, tests)
            verdicts[verdict] += 1
            change = describe((project / "stackd" / mutant.file).read_text(), mutant.number)
            print(f"{verdict:<10} {mutant.file}:{mutant.line}  {change}", flush=True)
    detected = verdicts["detected"]
    print(f"Detected {detected} of {len(sample)} ({detected / len(sample):.0%}). No test reaches {verdicts['unreached']}.")


if __name__ == "__main__":
    main()
