"""Compare this checkout with an earlier commit: `make bench NAME=against ARGS='2133f70 cluster --ours-only'`.

Each runs its own copy of the benchmark, with the same interpreter and libraries. They take turns at going first, so that a
change in the machine's speed affects both. A figure is this checkout's median over the commit's.
"""

from __future__ import annotations

import argparse
import compileall
import json
import os
import statistics
import subprocess
import sys
import tempfile
from collections import defaultdict
from collections.abc import Iterator, Sequence
from pathlib import Path

from benchmarks.support.figures import ratio

PROJECT = Path(__file__).parents[2]


def compile_sources(tree: Path) -> None:
    """Compile stackd, so that no command is timed while it compiles."""
    compileall.compile_dir(tree / "stackd", quiet=1)


def export(commit: str, directory: Path) -> None:
    """Extract and compile a commit's files."""
    archive = subprocess.run(["git", "-C", PROJECT, "archive", commit], stdout=subprocess.PIPE, check=True).stdout
    subprocess.run(["tar", "--extract", "--directory", directory], input=archive, check=True)
    compile_sources(directory)


def has_ready_key(tree: Path) -> bool:
    """Return True if the stackd in `tree` knows `x-stackd.ready`, which `stackd launch` writes."""
    return '"ready":' in (tree / "schemas/stack.schema.json").read_text()


def measure(tree: Path, benchmark: Sequence[str]) -> Iterator[tuple[str, float]]:
    """Run a benchmark on the code in `tree`, and yield the name and value of each figure, with its system if it has one."""
    command, environment = [sys.executable, "-m", "benchmarks.run", *benchmark], os.environ | {"PYTHONPATH": str(tree)}
    output = subprocess.run(command, cwd=tree, env=environment, stdout=subprocess.PIPE, text=True, check=True).stdout
    for figure in (json.loads(line) for line in output.splitlines() if line.startswith("{")):
        if figure["figure"] == "sample":
            continue
        if "system" in figure:
            yield f"{figure['system']}/{figure['figure']}", figure["value"]
        else:
            yield figure["figure"], figure["value"]


def _format_range(values: Sequence[float]) -> str:
    return f"{min(values):g} to {max(values):g}"


def main(arguments: Sequence[str] = ()) -> int:
    parser = argparse.ArgumentParser(prog="against", description=__doc__)
    parser.add_argument("--rounds", type=int, default=3, help="runs of the benchmark on each side (default: 3)")
    parser.add_argument("commit")
    parser.add_argument("benchmark", nargs=argparse.REMAINDER, help="a benchmark's name and options")
    options = parser.parse_args(arguments)
    ours, base = defaultdict[str, list[float]](list), defaultdict[str, list[float]](list)
    compile_sources(PROJECT)
    with tempfile.TemporaryDirectory(prefix="stackd-bench-") as directory:
        export(options.commit, Path(directory))
        sides = [(options.commit, Path(directory), base), ("this checkout", PROJECT, ours)]
        for number in range(1, options.rounds + 1):
            for label, tree, figures in sides:
                print(f"round {number} of {options.rounds}: {label}", file=sys.stderr, flush=True)
                for name, value in measure(tree, options.benchmark):
                    figures[name].append(value)
            sides.reverse()
    for name, values in ours.items():
        if name in base and (before := statistics.median(base[name])):
            ratio(
                name, statistics.median(values), before, ours_range=_format_range(values), base_range=_format_range(base[name])
            )
    return 0
