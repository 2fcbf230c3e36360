"""Golden tests of the output of `stackd validate` for typical mistakes.

    python -m tests.unit.spec.diagnostics.test_reviewed_mistakes --rewrite

regenerates the expected output; review the diff afterwards. Each mistake in `fixtures/mistakes` is a file, or a directory with
a stack file and an override. Its expected output is stored next to it, in one or more formats.
"""

from __future__ import annotations

import contextlib
import io
import os
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from stackd import __version__
from stackd.base.time import Instant
from stackd.cli.core.invocation import Invocation
from stackd.cli.main import run

MISTAKES = Path(__file__).parents[3] / "fixtures" / "mistakes"
FORMS = {".txt": "table", ".json": "json", ".github": "github", ".sarif": "sarif"}
IN_EVERY_FORM = "old-compose-file"
"""The fixture with both errors and warnings, which is tested in every output format. The others are tested only as text."""

ALL = sorted(path.stem for path in MISTAKES.iterdir() if path.is_dir() or path.suffix == ".yaml")
CASES = [(name, suffix) for name in ALL for suffix in FORMS if suffix == ".txt" or name == IN_EVERY_FORM]


@pytest.mark.parametrize(("name", "suffix"), CASES)
def test_validate_output_matches_the_golden_file(name: str, suffix: str) -> None:
    assert validate_output(name, FORMS[suffix]) == (MISTAKES / f"{name}{suffix}").read_text()


def test_every_golden_error_output_has_a_matching_invalid_stack_file() -> None:
    known = {f"{name}{suffix}" for name, suffix in CASES}
    assert {path.name for path in MISTAKES.iterdir() if path.suffix in FORMS} == known


def validate_output(name: str, form: str) -> str:
    """Return the output of `stackd validate` for a mistake fixture."""
    printed = io.StringIO()
    invocation = Invocation(now=lambda: Instant(0), environment={"HOME": "/home/ann"})
    with _inside(MISTAKES), contextlib.redirect_stdout(printed), contextlib.redirect_stderr(printed):
        run(["validate", *_files(name), "-o", form], invocation)
    # SARIF has a version too, which may be the same. It comes before the tool's.
    before, key, tool = printed.getvalue().partition('"driver"')
    return before + key + tool.replace(f'"{__version__}"', '"VERSION"')


def _files(name: str) -> list[str]:
    if not (MISTAKES / name).is_dir():
        return ["-f", f"{name}.yaml"]
    return ["-n", name, "-f", f"{name}/stack.yaml", "-f", f"{name}/override.yaml"]


@contextlib.contextmanager
def _inside(folder: Path) -> Iterator[None]:
    before = Path.cwd()
    os.chdir(folder)
    try:
        yield
    finally:
        os.chdir(before)


def rewrite() -> None:
    for name, suffix in CASES:
        (MISTAKES / f"{name}{suffix}").write_text(validate_output(name, FORMS[suffix]))


if __name__ == "__main__":
    if sys.argv[1:] != ["--rewrite"]:
        sys.exit(__doc__)
    rewrite()
