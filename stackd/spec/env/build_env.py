"""`x-stackd.build_env_file`: the text of the env file that gives a build its stack's plain variables. No I/O.

See design/builds.
"""

from __future__ import annotations

import posixpath
import re

from stackd.base.errors import StackdError
from stackd.spec.env.variables import Variables
from stackd.spec.nodes import shortened

MAX_BYTES = 32 * 1024
"""Maximum size of the variables. They are stored with each build."""

_PATH = re.compile(r"[\w.@-]+(/[\w.@-]+)*", re.ASCII)
_BARE_VALUE = re.compile(r"[\w./:@%+,=-]*", re.ASCII)


def env_file_path(text: str) -> str:
    """Return the normalized path of the file in its context. Raises StackdError."""
    path = posixpath.normpath(text)
    if not _PATH.fullmatch(path) or path.split("/")[0] in (".", "..", ".dockerignore"):
        message = f'"{shortened(text)}" is no path for an env file in the build\'s context'
        raise StackdError("spec.value.form", message, hint="write a relative path, such as .env or web/.env.production")
    return path


def plain_variables_text(variables: Variables) -> str:
    """Write the variables of a stack's env files, without those that are or use an encrypted one. Raises StackdError."""
    lines = []
    for name in sorted(variables.origins):
        value = variables.own[name]
        if not variables.encrypted.used_in(value):
            lines.append(f"{name}={_quote(name, value)}\n")
    text = "".join(lines)
    if len(text.encode(errors="replace")) > MAX_BYTES:
        message = f"the stack's plain variables exceed {MAX_BYTES} bytes"
        raise StackdError("spec.limit.size", message, hint="commit large values as files in the build's context")
    return text


def _quote(name: str, value: str) -> str:
    """Quote a value for the dotenv of Vite and Next.js, which can't escape a quote, and expands `$` in all kinds of quotes."""
    if _BARE_VALUE.fullmatch(value):
        return value
    quotes = "'\"`"
    if "$" in value:
        quotes = "\"'`"  # in double quotes, shells and Compose read `\$` in the same way
    if "\\" in value or "`" in value:
        quotes = quotes.replace('"', "")
    for quote in quotes:
        if quote not in value:
            return quote + value.replace("$", "\\$") + quote
    message = f"the value of {shortened(name)} has too many kinds of quotes for an env file"
    raise StackdError(
        "spec.env_file.bad", message, hint="remove one kind, or encrypt the variable if the build doesn't need it"
    )
