"""Compare this checkout with an earlier commit: `make bench NAME=against ARGS='1f6b34c cluster --ours-only'`.

Each runs its own copy of the benchmark, with the same interpreter and libraries. They take turns at going first, so that a
change in the machine's speed affects both. A figure is this checkout's median over the commit's.

A shared machine's speed can halve within seconds. For a benchmark that reports CPU time, such as `engine`, `--one-core` runs
both at once on one core, so that each figure is measured at the same speed on both sides.
"""

from __future__ import annotations

import argparse
import compileall
import contextlib
import json
import os
import signal
import statistics
import subprocess
import sys
import tempfile
import threading
from collections import defaultdict
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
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


def _run(tree: Path, benchmark: Sequence[str], in_step: threading.Barrier) -> list[str]:
    """Run a benchmark on the code in `tree`, and return its output. After each line, pause it until the other runs have one."""
    command = [sys.executable, "-m", "benchmarks.run", *benchmark]
    environment = os.environ | {"PYTHONPATH": str(tree)}
    lines = []
    with subprocess.Popen(command, cwd=tree, env=environment, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        for line in process.stdout:
            lines.append(line)
            if in_step.parties > 1:
                process.send_signal(signal.SIGSTOP)
                with contextlib.suppress(threading.BrokenBarrierError):
                    in_step.wait()
                process.send_signal(signal.SIGCONT)
    in_step.abort()  # another version may have more figures
    if process.returncode:
        raise subprocess.CalledProcessError(process.returncode, command)
    return lines


def _run_in_turn(trees: Sequence[Path], benchmark: Sequence[str]) -> list[list[str]]:
    return [_run(tree, benchmark, threading.Barrier(1)) for tree in trees]


def _run_together(trees: Sequence[Path], benchmark: Sequence[str]) -> list[list[str]]:
    in_step = threading.Barrier(len(trees))
    with ThreadPoolExecutor(len(trees)) as pool:
        return list(pool.map(lambda tree: _run(tree, benchmark, in_step), trees))


def _figures_in(lines: Sequence[str]) -> Iterator[tuple[str, float]]:
    """Yield the name and value of each figure, with its system if it has one."""
    for figure in (json.loads(line) for line in lines if line.startswith("{")):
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
    parser.add_argument("--one-core", action="store_true", help="run both sides at once on one core; only for CPU times")
    parser.add_argument("commit")
    parser.add_argument("benchmark", nargs=argparse.REMAINDER, help="a benchmark's name and options")
    options = parser.parse_args(arguments)
    ours, base = defaultdict[str, list[float]](list), defaultdict[str, list[float]](list)
    run = _run_in_turn
    if options.one_core:
        os.sched_setaffinity(0, {min(os.sched_getaffinity(0))})
        run = _run_together
    compile_sources(PROJECT)
    with tempfile.TemporaryDirectory(prefix="stackd-bench-") as directory:
        export(options.commit, Path(directory))
        sides = [(Path(directory), base), (PROJECT, ours)]
        for number in range(1, options.rounds + 1):
            print(f"round {number} of {options.rounds}", file=sys.stderr, flush=True)
            outputs = run([tree for tree, _ in sides], options.benchmark)
            for (_, figures), lines in zip(sides, outputs, strict=True):
                for name, value in _figures_in(lines):
                    figures[name].append(value)
            sides.reverse()
    for name, values in ours.items():
        if name in base and (before := statistics.median(base[name])):
            ratio(
                name, statistics.median(values), before, ours_range=_format_range(values), base_range=_format_range(base[name])
            )
    return 0
