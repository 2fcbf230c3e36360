"""Applies the checks of plain `env_file` files to the plaintext of encrypted ones. Messages never include a value."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from stackd.base.errors import Position, Problem, StackdError
from stackd.security.sops.file import needs_single_lines
from stackd.security.sops.single_lines import inexact_variables, names_with_several_lines
from stackd.spec.diagnostics.problems import Problems
from stackd.spec.env import dotenv, env_file
from stackd.spec.env.commit_id import COMMIT_VARIABLE
from stackd.spec.load_context import FileText
from stackd.spec.named_environment import ENVIRONMENT_VARIABLE, HOST_VARIABLE, NUMBER_VARIABLE
from stackd.spec.nodes import SourceText, shortened
from stackd.spec.yaml.decoding import decoded

_CODE = "spec.env_file.literal"
_BUILT_IN = (COMMIT_VARIABLE, ENVIRONMENT_VARIABLE, HOST_VARIABLE, NUMBER_VARIABLE)


def env_file_warnings(plaintext: bytes, name: str) -> tuple[Problem, ...]:
    """Return the likely mistakes in the content of an encrypted `env_file`.

    All are warnings, because the file may instead be mounted as a secret, for a program with other parsing rules.
    """
    problems = Problems()
    try:
        env_file.parse(FileText(plaintext, name), {}, problems)
        lines = env_file.assignments(decoded(plaintext, name))
    except StackdError as error:
        problems.warning(error.code, f"as an env_file, the file {error.message}", Position(name), error.hint)
        return problems.warnings()
    seen: set[str] = set()
    for number, variable, value in lines:
        if value is not None and variable in seen:
            message = f"{shortened(variable)} is set twice, and in an encrypted file the first value counts"
            problems.warning(_CODE, message, Position(name, number, 1), "remove one of the lines")
        seen.add(variable)
    return problems.warnings()


def escaped_newline_warnings(plaintext: bytes, name: str) -> tuple[Problem, ...]:
    """Return a warning for each value in an env file that contains `\\n`, which is a line break once the file is encrypted."""
    hint = "if the backslash is part of the value, store the value in an encrypted YAML file or in a file of its own"
    return tuple(
        Problem(
            _CODE, f"\\n becomes a line break in the value of {shortened(variable)}", Position(name, number, 1), hint, "warning"
        )
        for number, variable, value in env_file.assignments(decoded(plaintext, name))
        if value and "\\n" in value
    )


def literal_warnings(plaintext: bytes, name: str) -> tuple[Problem, ...]:
    """Return the likely mistakes in an env file whose values are literal, as in Swarm."""
    return *env_file_warnings(plaintext, name), *escaped_newline_warnings(plaintext, name)


def compose_warnings(plaintext: bytes, name: str, known: Iterable[str] = ()) -> tuple[Problem, ...]:
    """Return the likely mistakes in an env file with Compose's syntax, which may use the `known` variables of other files.

    The parser's own messages may quote a password.
    """
    problems = Problems()
    outer = dict.fromkeys((*known, *_BUILT_IN), "set")
    dotenv.parse(FileText(plaintext, name), {}, problems, as_compose=True, fallback=outer)
    found = []
    for problem in (*problems.errors(), *problems.warnings()):
        message = problem.message
        hint = problem.hint
        if problem.severity == "error":
            message = "Compose could not read this line, so the file cannot supply variables"
            hint = "write NAME=VALUE, with the value in single quotes"
        elif problem.code == "spec.variable.unset":
            message = "a $ in this value starts a variable that no earlier line sets"
            hint = "if the $ is part of the value, put the value in single quotes; for an optional variable, write ${NAME:-}"
        position = Position(name, problem.position.line if problem.position else 0, 1)
        found.append(Problem(problem.code, message, position, hint, "warning"))
    return tuple(found)


def rewriting_warnings(text: str, name: str) -> Iterator[str]:
    """Yield a message for each variable that the encrypted env file `name` can't hold exactly, or can't hide completely."""
    if needs_single_lines(SourceText(name, text)):
        for variable, difference in inexact_variables(text):
            yield f"{shortened(variable)} is not kept exactly: {difference}"
        return
    for variable in names_with_several_lines(text):
        yield f"the further lines of {shortened(variable)} stay readable up to their =; write its line breaks as \\n"
