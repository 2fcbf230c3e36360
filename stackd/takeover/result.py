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
    """The stack file generated from a running Swarm stack or Compose project.

    `name` is the directory to write it to, and `origin` is the stack's name in Docker. `files` holds the accompanying files,
    such as configs, by relative path. `text`, if set, is an existing Compose file to write instead of the generated `document`.
    """

    name: str
    origin: str
    document: Body
    files: dict[str, bytes] = field(default_factory=dict)
    notes: tuple[Note, ...] = ()
    text: bytes = b""

    def count(self, section: str) -> int:
        """Return the number of definitions in a top-level section of the generated stack file, such as `services` or `volumes`,
        not counting `external` ones.
        """
        return sum(not (body or {}).get("external") for body in self.document.get(section, {}).values())


def non_empty(**settings: Any) -> Body:
    """Return the settings that are not None or empty. False and 0 are kept."""
    return {name: value for name, value in settings.items() if value is not None and value not in ("", {}, [])}
