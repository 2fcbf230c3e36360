"""Fuzzer for the stack file loader: any input must either load or raise errors that have positions.

    make fuzz N=200000 [SEED=1]          (or: python tests/fuzz/stack_files.py --count 200000 --seed 1)

Cases are mutations of valid stacks (`mutated_stacks.py`), with one or several files: the examples, files with every key, and
the corpus if present. An accepted case must have an equivalent canonical form and convert to Docker API requests. Batches run
in subprocesses, so a crash of the C YAML parser fails one case and not the whole run. A failing case is saved to a directory,
and the command to rerun it is printed.
"""

from __future__ import annotations

import argparse
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path
from types import FrameType
from typing import Any

from msgspec import structs

from stackd.base.errors import Position, Problem, SpecErrors, StackdError
from stackd.spec.compose.keys import effective_task
from stackd.spec.diagnostics.problems import Problems
from stackd.spec.diagnostics.report import format_problem
from stackd.spec.docker.bodies import docker_bodies
from stackd.spec.env.dotenv import VARIABLES_FILE
from stackd.spec.env.interpolate import SECTIONS
from stackd.spec.files import DictFiles
from stackd.spec.load import LoadedDocument, load_document, load_stack
from stackd.spec.load_context import FileText, LoadContext
from stackd.spec.render import render
from stackd.spec.stack import ServiceSpec, StackSpec
from stackd.spec.stack.digest import spec_digest
from stackd.spec.stack.loose_pins import DEFAULT_IMAGE_PIN
from stackd.spec.yaml.writer import yaml_text
from tests.support.builders.spec import ENVIRONMENT
from tests.support.stack_files.mutated_stacks import STACK, Case, case, kept_case, seeds

DIRECTORY = "/srv/shop"
OTHER_FILE = b"A=1\n"
VARIABLES = {**ENVIRONMENT, "STACKD_ENVIRONMENT": "staging"}
"""The platform example takes its host names from the environment's name."""
BATCH = 1000
CASE_SECONDS = 20
"""Limit of the CPU time of one case. Valid files of this size take a few milliseconds."""


class FuzzFailure(AssertionError):
    """Raised when a fuzz case violates an invariant of the loader."""


class CaseFiles(DictFiles):
    """The files of a fuzz case, also readable by absolute path as in the canonical form.

    Any other referenced file gets dummy content, or few cases would be accepted.
    """

    def read(self, path: str) -> bytes:
        inside = path.removeprefix(f"{DIRECTORY}/")
        try:
            return super().read(inside)
        except StackdError as error:
            if error.code != "spec.file.missing" or inside.removesuffix(".enc") == VARIABLES_FILE:
                raise
            return OTHER_FILE


def check(case: Case) -> bool:
    """Load one case and return True if it was accepted.

    Raises FuzzFailure unless the result is a stack with an equivalent canonical form, or errors with positions.
    """
    context = LoadContext(STACK, "s", CaseFiles(case.files, directory=DIRECTORY), VARIABLES)
    overrides = [FileText(case.files[path], path) for path in case.overrides]
    try:
        loaded = load_stack(case.files[STACK], context, overrides)
    except SpecErrors as errors:
        _check_problems((*errors.problems, *errors.warnings), case.files)
        return False
    _check_problems(loaded.warnings, case.files)
    document = load_document(case.files[STACK], context, overrides)
    _check_bodies(document)
    _check_canonical_form(document, loaded.spec)
    return True


def _check_problems(problems: Sequence[Problem], files: Mapping[str, bytes]) -> None:
    for problem in problems:
        _check_problem(problem, files)
        format_problem(problem)


def _check_problem(problem: Problem, files: Mapping[str, bytes]) -> None:
    position = problem.position
    if not problem.code.startswith("spec.") or not problem.message:
        raise FuzzFailure(f"a problem without a code or a message: {problem}")
    if problem.code == "spec.more":
        return
    if position is None or not position.file:
        raise FuzzFailure(f"a problem without a position: {problem}")
    if not position.line:
        return
    text = files.get(position.file, OTHER_FILE).decode("utf-8-sig", "replace")
    # YAML 1.1 has more line breaks than 1.2, and the file's content determines which parser reads it.
    if not any(_contains_position(lines, position) for lines in (text.splitlines(), re.split("\r\n|\r|\n", text))):
        raise FuzzFailure(f"a position outside the file: {problem}")


def _contains_position(lines: Sequence[str], position: Position) -> bool:
    return (
        position.line <= max(len(lines), 1)
        and 1 <= position.column <= len("".join(lines[position.line - 1 : position.line])) + 1
    )


def _check_bodies(loaded: LoadedDocument) -> None:
    problems = Problems()
    docker_bodies(loaded.written, loaded.around, loaded.sources, problems)


def _check_canonical_form(loaded: LoadedDocument, expected: StackSpec) -> None:
    """Check that the canonical form of an accepted stack is equivalent to it and renders to itself."""
    context = replace(loaded.around, variable_files=())
    rendered = _rendered(loaded)
    text = yaml_text(_literal(rendered)).encode()
    try:
        again = load_stack(text, context).spec
    except SpecErrors as error:
        if {problem.code for problem in error.problems} == {"spec.list.duplicate"}:
            return  # as in the Docker CLI, merging two files can duplicate a list item
        raise FuzzFailure(f"the canonical form is rejected: {error}") from error
    expected, again = as_written_out(expected), as_written_out(again)
    if again != expected:
        raise FuzzFailure(f"the canonical form is not equivalent: {_first_difference(expected, again)}")
    if [spec_digest(each.task) for each in again.services] != [spec_digest(each.task) for each in expected.services]:
        raise FuzzFailure("equal specs have different digests")
    if _rendered(load_document(text, context)) != rendered:
        raise FuzzFailure("the canonical form does not render to itself")


def as_written_out(stack: StackSpec) -> StackSpec:
    """Drop the notes of which keys the defaults filled in. Only that of `pin_image` must survive the canonical form."""
    return structs.replace(stack, services=tuple(map(_without_notes, stack.services)))


def _without_notes(service: ServiceSpec) -> ServiceSpec:
    loose_pins = tuple(key for key in service.loose_pins if key == DEFAULT_IMAGE_PIN)
    settings = service.settings
    if not effective_task(service).lifecycle:  # `despite_data` then says all, and the canonical form lists the other keys
        settings = structs.replace(settings, unless_data=())
    return structs.replace(service, settings=settings, filled_fields=(), loose_pins=loose_pins)


def _rendered(loaded: LoadedDocument) -> dict[str, Any]:
    return render(loaded.document, loaded.around.files.directory, loaded.around.environment)


def _literal(document: Mapping[str, Any]) -> dict[str, Any]:
    """Escape the dollar signs in the interpolated sections, since the canonical form contains no variables."""
    return {name: _doubled(value) if name in SECTIONS else value for name, value in document.items()}


def _doubled(value: Any) -> Any:
    match value:
        case str():
            return value.replace("$", "$$")
        case dict():
            return {name: _doubled(item) for name, item in value.items()}
        case list() | tuple():
            return [_doubled(item) for item in value]
        case _:
            return value


def _first_difference(one: StackSpec, other: StackSpec) -> str:
    for left, right in zip(one.services, other.services, strict=False):
        if left != right:
            return f"{left!r} is not {right!r}"
    return f"{one!r} is not {other!r}"


def run_batch(seed: int, first: int, count: int, folder: Path) -> int:
    """Run cases in this process. The current case number is written to `folder`, so the parent can find it after a crash."""
    texts = seeds()
    signal.signal(signal.SIGPROF, _too_long)
    accepted = 0
    for number in range(first, first + count):
        (folder / "number").write_text(str(number))
        signal.setitimer(signal.ITIMER_PROF, CASE_SECONDS)
        accepted += check(case(texts, seed, number))
        signal.setitimer(signal.ITIMER_PROF, 0)
    return accepted


def _too_long(number: int, frame: FrameType | None) -> None:
    raise FuzzFailure(f"a case took more than {CASE_SECONDS} s of CPU time")


def fuzz(seed: int, count: int, processes: int = 1) -> tuple[int, list[str]]:
    """Run the first `count` cases of `seed`. Return the number of accepted cases and the failures."""
    with ThreadPoolExecutor(processes) as pool:
        results = list(pool.map(lambda first: _batch(seed, first, min(BATCH, count - first)), range(0, count, BATCH)))
    return sum(accepted for accepted, _ in results), [failure for _, failure in results if failure]


def _batch(seed: int, first: int, count: int) -> tuple[int, str]:
    with tempfile.TemporaryDirectory(prefix="stackd-fuzz-") as folder:
        command = [
            sys.executable,
            __file__,
            "--batch",
            folder,
            "--seed",
            str(seed),
            "--first",
            str(first),
            "--count",
            str(count),
        ]
        ended = subprocess.run(command, capture_output=True, text=True, check=False)
        if ended.returncode == 0:
            return int(ended.stdout), ""
        return 0, _failure(seed, Path(folder), ended)


def _failure(seed: int, folder: Path, ended: subprocess.CompletedProcess[str]) -> str:
    why = f"signal {-ended.returncode}" if ended.returncode < 0 else "\n".join(ended.stderr.strip().splitlines()[-6:])
    if not (folder / "number").exists():
        return f"a batch of seed {seed} didn't start: {why}"
    number = int((folder / "number").read_text())
    kept = Path(tempfile.gettempdir()) / f"stackd-fuzz-{seed}-{number}"
    shutil.rmtree(kept, ignore_errors=True)
    case(seeds(), seed, number).write(kept)
    return f"case {number} of seed {seed}, kept as {kept}: {why}\n  again: {sys.executable} {__file__} --again {kept}"


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description="Fuzz the stack-file loader.")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--first", type=int, default=0)
    parser.add_argument("--count", type=int, default=5000)
    parser.add_argument("--batch", type=Path, help=argparse.SUPPRESS)
    parser.add_argument("--again", type=Path, help="run one saved case in this process")
    return parser.parse_args()


def _lines_of(failures: Sequence[str]) -> Iterator[str]:
    yield from failures
    if not failures:
        yield "no failures"


def main() -> int:
    given = _arguments()
    if given.again:
        print("accepted" if check(kept_case(given.again)) else "rejected, with positions")
        return 0
    if given.batch:
        print(run_batch(given.seed, given.first, given.count, given.batch))
        return 0
    start = time.monotonic()
    accepted, failures = fuzz(given.seed, given.count, os.cpu_count() or 1)
    print(f"{given.count} cases of seed {given.seed} in {time.monotonic() - start:.0f} s, {accepted} accepted as valid")
    print("\n".join(_lines_of(failures)))
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
