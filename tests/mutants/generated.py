"""Mutation testing of the decision engine: make small automatic changes, and report which ones the tests detect.

    python -m tests.mutants.generated --seed 1 --count 60

Each mutant is one change, chosen by the seed and applied to a copy of the package. The related unit and property tests run on
it, and then a few cluster simulations. A surviving mutant is printed with its location: either no test covers it, or it doesn't
change behaviour. `--first 25` resumes a run that was interrupted after the 24th mutant. `--only restart` mutates only matching
modules.
"""

from __future__ import annotations

import argparse
import ast
import copy
import os
import random
import shutil
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from queue import SimpleQueue

ROOT = Path(__file__).resolve().parents[2]

SERVICES = (
    "update/updater.py",
    "update/turns.py",
    "update/rule.py",
    "update/rollout.py",
    "orchestrate/lifecycle.py",
    "slots/restart_attempts.py",
    "slots/restart_policy.py",
    "slots/slot_set.py",
)
PLACEMENT = (
    "schedule/scheduler.py",
    "schedule/filters.py",
    "schedule/placement.py",
    "schedule/spread.py",
    "state/constraints.py",
    "state/resources.py",
)
TARGETS = (*SERVICES, *PLACEMENT)
"""The modules to mutate, relative to stackd/engine. Each group has its own tests; more tests would detect more, but take
longer.
"""

_UNIT, _PROPERTY = "tests/unit/engine", "tests/property/engine"

_SERVICE_TESTS = (
    f"{_UNIT}/test_update.py",
    f"{_UNIT}/test_stalled_updates.py",
    f"{_UNIT}/test_restart.py",
    f"{_UNIT}/test_drain.py",
    f"{_UNIT}/test_dropped_replacements.py",
    f"{_UNIT}/test_orchestrators.py",
    f"{_UNIT}/test_error_isolation.py",
    f"{_UNIT}/test_jobs.py",
    f"{_UNIT}/test_startup_order.py",
    f"{_UNIT}/test_rebalance.py",
    f"{_UNIT}/test_scheduling.py",
    f"{_UNIT}/test_step.py",
    f"{_UNIT}/test_step_cost.py",
    f"{_PROPERTY}/test_overlapping_updates.py",
    f"{_PROPERTY}/test_decisions.py",
)
_PLACEMENT_TESTS = (
    f"{_UNIT}/schedule",
    f"{_UNIT}/test_scheduling.py",
    f"{_UNIT}/test_update.py",
    f"{_UNIT}/test_health.py",
    f"{_UNIT}/test_step_cost.py",
    f"{_PROPERTY}/test_scheduling_properties.py",
    f"{_PROPERTY}/test_placement_properties.py",
    f"{_PROPERTY}/test_node_set_properties.py",
    f"{_PROPERTY}/test_decisions.py",
)
SIMULATIONS = 8
CPU_SECONDS = 240
"""CPU limit for the tests of one mutant. A mutant that exceeds it is assumed to hang, and counts as detected."""

_SWAPPED: dict[type[ast.AST], type[ast.AST]] = {
    ast.Lt: ast.LtE,
    ast.LtE: ast.Lt,
    ast.Gt: ast.GtE,
    ast.GtE: ast.Gt,
    ast.Eq: ast.NotEq,
    ast.NotEq: ast.Eq,
    ast.Is: ast.IsNot,
    ast.IsNot: ast.Is,
    ast.In: ast.NotIn,
    ast.NotIn: ast.In,
    ast.And: ast.Or,
    ast.Or: ast.And,
    ast.Add: ast.Sub,
    ast.Sub: ast.Add,
}


@dataclass(frozen=True, slots=True)
class Mutant:
    """One mutation of a module. `number` is the index of the mutation site within the file."""

    file: str
    number: int
    line: int

    def __str__(self) -> str:
        """Return the mutant's location, and the changed line before and after."""
        tree = ast.parse(_path(ROOT, self.file).read_text())
        pairs = zip(_unparsed(tree, -1), _unparsed(tree, self.number), strict=False)
        before, after = next(((old, new) for old, new in pairs if old != new), ("", ""))
        return f"{self.file}:{self.line}  {before.strip()}  ->  {after.strip()}"


class _MutationSites:
    """AST walker that collects the possible mutation sites, and mutates the one with the index `wanted`."""

    def __init__(self, wanted: int = -1) -> None:
        self.found: list[ast.AST] = []
        self._wanted = wanted

    def _is_selected(self, node: ast.AST) -> bool:
        self.found.append(node)
        return len(self.found) - 1 == self._wanted

    def visit(self, node: ast.AST) -> None:
        for child in ast.iter_child_nodes(node):
            self.visit(child)
        match node:
            case ast.Compare():
                for at, operator in enumerate(node.ops):
                    if type(operator) in _SWAPPED and self._is_selected(node):
                        node.ops[at] = _SWAPPED[type(operator)]()  # type: ignore[call-overload]
            case ast.BoolOp() | ast.BinOp():
                if type(node.op) in _SWAPPED and self._is_selected(node):
                    node.op = _SWAPPED[type(node.op)]()  # type: ignore[assignment]
            case ast.UnaryOp(op=ast.Not()):
                if self._is_selected(node):
                    node.operand = ast.UnaryOp(op=ast.Not(), operand=node.operand)
            case ast.Constant(value=int()) if not isinstance(node.value, bool):
                if self._is_selected(node):
                    node.value += 1
            case ast.FunctionDef() | ast.If() | ast.For() | ast.While():
                self._statements(node.body)
            case _:
                pass

    def _statements(self, body: list[ast.stmt]) -> None:
        """Treat each call statement, lone `continue` and early return as a site, whose mutation replaces it with `pass`."""
        for at, statement in enumerate(body):
            is_call = isinstance(statement, ast.Expr) and isinstance(statement.value, ast.Call)
            is_early = isinstance(statement, ast.Return | ast.Continue) and len(body) == 1
            if (is_call or is_early) and self._is_selected(statement):
                body[at] = ast.copy_location(ast.Pass(), statement)


def mutants() -> list[Mutant]:
    """Return every possible mutant of the target modules."""
    return [mutant for file in TARGETS for mutant in _mutants_of(file)]


def _mutants_of(file: str) -> Iterator[Mutant]:
    places = _MutationSites()
    places.visit(ast.parse(_path(ROOT, file).read_text()))
    for number, node in enumerate(places.found):
        yield Mutant(file, number, getattr(node, "lineno", 0))


def _unparsed(tree: ast.Module, number: int) -> list[str]:
    changed = copy.deepcopy(tree)
    _MutationSites(number).visit(changed)
    return ast.unparse(ast.fix_missing_locations(changed)).splitlines()


def _path(root: Path, file: str) -> Path:
    return root / "stackd" / "engine" / file


def verdict(mutant: Mutant, project_copy: Path, tests: tuple[str, ...], seeds: int) -> str:
    """Apply a mutant to the project copy, and return how it was detected: "tests", "simulations", or "" if it survived."""
    path = _path(project_copy, mutant.file)
    original = path.read_text()
    path.write_text("\n".join(_unparsed(ast.parse(original), mutant.number)) + "\n")
    try:
        return _detect(project_copy, tests, seeds)
    finally:
        path.write_text(original)


def default_tests(mutant: Mutant) -> tuple[str, ...]:
    return _PLACEMENT_TESTS if mutant.file in PLACEMENT else _SERVICE_TESTS


def _detect(project_copy: Path, tests: tuple[str, ...], seeds: int) -> str:
    if _fails(project_copy, "-m", "pytest", "-q", "-x", "-p", "no:cacheprovider", "--hypothesis-profile=mutants", *tests):
        return "tests"
    if _fails(project_copy, "-m", "tests.support.simulator", "--count", str(seeds), "--processes", "1"):
        return "simulations"
    return ""


def _fails(project_copy: Path, *arguments: str) -> bool:
    environment = {**os.environ, "PYTHONPATH": str(project_copy), "CI": "1", "PYTHONDONTWRITEBYTECODE": "1"}
    limited = ("prlimit", f"--cpu={CPU_SECONDS}", sys.executable, *arguments)
    return subprocess.run(limited, cwd=project_copy, env=environment, capture_output=True, check=False).returncode != 0


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--count", type=int, default=60, help="number of mutants to test; 0 for all")
    parser.add_argument("--first", type=int, default=1, help="position in the sample at which to start, to resume a run")
    parser.add_argument("--only", default="", help="mutate only modules whose path contains this text")
    parser.add_argument("--processes", type=int, default=2)
    parser.add_argument("--seeds", type=int, default=SIMULATIONS, help="simulations to run for each mutant")
    parser.add_argument("--tests", nargs="+", default=(), metavar="PATH", help="tests to run instead of the default ones")
    options = parser.parse_args()
    every = [mutant for mutant in mutants() if options.only in mutant.file]
    sample = random.Random(options.seed).sample(every, min(options.count or len(every), len(every)))
    chosen = sample[options.first - 1 :]
    if not chosen:
        parser.error("no mutant matches --only and --first")
    verdicts = _verdicts(
        {mutant: tuple(options.tests) or default_tests(mutant) for mutant in chosen}, options.processes, options.seeds
    )
    print(f"seed {options.seed}: {len(chosen)} of {len(every)} mutants")
    for file in TARGETS:
        of_file = Counter(verdict for mutant, verdict in zip(chosen, verdicts, strict=True) if mutant.file == file)
        detected = of_file["tests"] + of_file["simulations"]
        print(f"{file:<24} {of_file.total():>3} mutants, {detected:>3} detected ({of_file['simulations']} by simulation only)")
    survivors = [mutant for mutant, found in zip(chosen, verdicts, strict=True) if not found]
    detected = len(chosen) - len(survivors)
    print(f"detected: {detected} of {len(chosen)} ({detected / len(chosen):.0%}); survivors:")
    for one in survivors:
        print(f"  {one}")
    return 0


def _verdicts(chosen: dict[Mutant, tuple[str, ...]], processes: int, seeds: int) -> list[str]:
    """Test each mutant with its tests, and return the verdicts in order.

    Each process has its own copy of the project. Exits if the tests fail without a mutation, since they could then detect
    nothing.
    """
    copies: SimpleQueue[Path] = SimpleQueue()
    with tempfile.TemporaryDirectory(prefix="stackd-mutants-") as directory, ThreadPoolExecutor(processes) as pool:
        for number in range(processes):
            copies.put(_copy(Path(directory) / str(number)))
        for tests in set(chosen.values()):
            if found := pool.submit(_detect, Path(directory) / "0", tests, seeds).result():
                raise SystemExit(f"the {found} fail on the unmodified code")

        def judge(mutant: Mutant) -> str:
            project_copy = copies.get()
            try:
                found = verdict(mutant, project_copy, chosen[mutant], seeds)
            finally:
                copies.put(project_copy)
            print(f"{found or 'SURVIVED':<10} {mutant}", flush=True)
            return found

        return list(pool.map(judge, chosen))


def _copy(to: Path) -> Path:
    for name in ("stackd", "schemas", "tests", "pyproject.toml"):
        source = ROOT / name
        if source.is_dir():
            shutil.copytree(source, to / name, ignore=shutil.ignore_patterns("__pycache__"))
        else:
            shutil.copy(source, to / name)
    return to


if __name__ == "__main__":
    sys.exit(main())
