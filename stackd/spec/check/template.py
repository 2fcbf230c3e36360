"""Checks a setting that may contain a Go template."""

from __future__ import annotations

from stackd.base.errors import StackdError
from stackd.spec import templating
from stackd.spec.diagnostics.path_problems import PathProblems


def check_template(text: str, path: str, problems: PathProblems, *, files: bool = False) -> None:
    """Report an error at the stack file key `path` if its value `text` contains a Go template that cannot be rendered."""
    try:
        templating.check_setting(text, files=files)
    except StackdError as error:
        problems.error(error.code, f"{path}: {error.message}", path, error.hint)
