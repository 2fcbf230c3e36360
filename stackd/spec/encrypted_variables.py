"""Reports a `${VARIABLE}` whose value is in an encrypted `.env` file, and would silently become empty or its default."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping

from stackd.base.errors import Position
from stackd.spec.load_context import FileText
from stackd.spec.problems import Problems

UNAVAILABLE = "spec.variable.unavailable"

_NAME = re.compile(rb"^(?:export +)?(\w+) *=", re.MULTILINE)


class EncryptedVariables(Mapping[str, str]):
    """An empty environment that reports each lookup of a variable in the encrypted `texts`, whose names are readable."""

    def __init__(self, texts: Iterable[FileText], problems: Problems, *, is_error: bool) -> None:
        self._files = {name.decode(): text.file for text in texts for name in _NAME.findall(text.text)}
        self._report = problems.meaning_error if is_error else problems.warning

    def __getitem__(self, name: str) -> str:
        if (file := self._files.pop(name, None)) is not None:
            message = f"${{{name}}} doesn't get its value from this file, because it is encrypted"
            hint = f"pass it only through `env_file`, or set {name} in the environment that deploys the stack"
            self._report(UNAVAILABLE, message, Position(file), hint, subject=name)
        raise KeyError(name)

    def __iter__(self) -> Iterator[str]:
        return iter(())

    def __len__(self) -> int:
        return 0
