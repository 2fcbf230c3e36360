"""Puts the values of encrypted variables into a task's environment and commands, in place of their placeholders. Pure."""

from __future__ import annotations

import re
import shlex
from collections.abc import Mapping

from msgspec.structs import replace

from stackd.base.errors import Retry, StackdError, TaskFault
from stackd.base.ids import BlobDigest
from stackd.base.masking import Mask
from stackd.spec.placeholders import PLACEHOLDER, fill
from stackd.spec.stack import ContainerSpec

_SHELL_TOKEN = re.compile(rf"""{PLACEHOLDER.pattern}|\$\(|[\\"'()]""", re.ASCII)


def with_secret_variables(container: ContainerSpec, files: Mapping[BlobDigest, bytes]) -> ContainerSpec:
    """Return a container with its values, and without their secrets, which aren't mounted. Raises TaskFault."""
    values = _values(container, files)
    for ref in container.secrets:
        if ref.variable and ref.variable not in values:
            raise TaskFault("agent.template", f"waiting for the value of {ref.variable}", retry=Retry.LATER)
    if not values:
        return container
    try:
        return _filled(container, values)
    except StackdError as error:
        raise TaskFault("agent.template", error.message) from None


def hide_secret_program(message: str, container: ContainerSpec, files: Mapping[BlobDigest, bytes]) -> str:
    """Hide the values in the names of a task's programs, which the error of a failed start quotes."""
    values = _values(container, files)
    if not message or not values:
        return message
    commands = [container.entrypoint, container.command, container.healthcheck.test[1:] if container.healthcheck else None]
    programs = " ".join(command[0].partition(" ")[0] for command in commands if command)
    return Mask({value: name for name, value in values.items() if name in programs})(message)


def _values(container: ContainerSpec, files: Mapping[BlobDigest, bytes]) -> dict[str, str]:
    refs = (ref for ref in container.secrets if ref.variable and ref.digest in files)
    return {ref.variable: files[ref.digest].decode(errors="surrogateescape") for ref in refs}


def _filled(container: ContainerSpec, values: Mapping[str, str]) -> ContainerSpec:
    def fill_all(texts: tuple[str, ...]) -> tuple[str, ...]:
        return tuple(fill(text, lambda found: values.get(found[0])) for text in texts)

    check = container.healthcheck
    if check is not None and check.test[:1] == ("CMD-SHELL",):
        check = replace(check, test=tuple(_fill_shell_line(line, values) for line in check.test))
    elif check is not None:
        check = replace(check, test=fill_all(check.test))
    return replace(
        container,
        env=fill_all(container.env),
        entrypoint=container.entrypoint and fill_all(container.entrypoint),
        command=container.command and fill_all(container.command),
        healthcheck=check,
        secrets=tuple(ref for ref in container.secrets if not ref.variable),
    )


def _fill_shell_line(line: str, values: Mapping[str, str]) -> str:
    """Fill in a shell's command line so that the shell neither expands nor splits a value."""
    quotes = _open_quotes(line)

    def quoted(found: re.Match[str]) -> str | None:
        if found[0] not in values:
            return None
        quote = quotes[found.start()]
        return f"{quote}{shlex.quote(values[found[0]])}{quote}"

    return fill(line, quoted)


def _open_quotes(line: str) -> dict[int, str]:
    """Return the quote that is open at each placeholder of a command line, or "", by the placeholder's offset."""
    found = {}
    quotes = [""]  # one for each level of `$(...)`
    escaped = -1
    for token in _SHELL_TOKEN.finditer(line):
        text = token[0]
        quote = quotes[-1]
        if token["name"]:
            found[token.start()] = quote
        elif token.start() == escaped:
            continue
        elif text == quote:
            quotes[-1] = ""
        elif quote == "'":
            continue
        elif text == "\\":
            escaped = token.end()
        elif text == "$(" or (text == "(" and not quote):
            quotes.append("")
        elif text == ")" and not quote and len(quotes) > 1:
            quotes.pop()
        elif text in ("'", '"') and not quote:
            quotes[-1] = text
    return found
