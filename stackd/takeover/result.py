"""The result of an import: a stack file as plain data, its accompanying files, and notes on what was not imported."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

Body = dict[str, Any]
"""Part of a stack file, as plain data."""


@dataclass(frozen=True, slots=True)
class Note:
    """A note for the user about something that was not imported into the stack file, with a hint. `subject` is, for example,
    "secret shop_pw".
    """

    subject: str
    message: str
    hint: str = ""


@dataclass(frozen=True, slots=True)
class ImportedStack:
    """A running stack that was imported from Docker.

    `name` is its directory name and `origin` is its name in Docker. `files` holds the accompanying files by relative path.
    `text` is an existing stack file to use instead of `document`.
    """

    name: str
    origin: str
    document: Body
    files: dict[str, bytes] = field(default_factory=dict)
    notes: tuple[Note, ...] = ()
    text: bytes = b""

    def count(self, section: str) -> int:
        """Return the number of non-external entries in a section, such as services or volumes."""
        return sum(not (body or {}).get("external") for body in self.document.get(section, {}).values())


def non_empty(**settings: Any) -> Body:
    """Return the settings that are not None or empty. False and 0 are kept."""
    return {name: value for name, value in settings.items() if value is not None and value not in ("", {}, [])}
