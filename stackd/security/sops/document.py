"""The format-independent model of a SOPS file: values and comments with their text offsets, and the `sops` section.

Each file format parses text into a `SopsDocument` and formats single values. All other logic is shared.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from functools import cached_property
from typing import NamedTuple

from stackd.base.errors import Position, StackdError
from stackd.security.sops.cipher import Value
from stackd.spec.nodes import SourceText

PREFIX = "sops"
"""Name of the SOPS metadata section, and the prefix of its keys in formats without sections."""

MAP, LIST = "__map_", "__list_"

DUPLICATE_KEY = "the key occurs twice, and programs disagree about which value counts", "remove the duplicate key"
"""The error message and hint for a file that can't be encrypted because it has a duplicate key."""

MAX_DEPTH = 64
"""Maximum nesting depth of a SOPS file. It bounds memory use, because anyone who can push to the git repository controls these
files, and every parsed value stores its full key path.
"""


@dataclass(frozen=True, slots=True)
class Leaf:
    """A scalar value in a SOPS file, with the nested keys that lead to it (without list indexes) and its start and end offsets
    in the text.

    `indent` is the indentation for continuation lines, or None if the value must stay on one line.
    """

    path: tuple[str, ...]
    value: Value | None
    start: int
    end: int
    indent: int | None = None


@dataclass(frozen=True, slots=True)
class Comment:
    """A comment in a SOPS file, without its leading `#` or `;`. SOPS binds an encrypted comment to the key path of the
    enclosing mapping; `parent_paths` lists the candidates, most likely first.

    SOPS stores a comment in a YAML list as an item of that list. The offsets of such a comment include the item's dash.
    """

    text: str
    start: int
    end: int
    parent_paths: tuple[tuple[str, ...], ...] = ((),)
    is_list_item: bool = False


class Obstacle(NamedTuple):
    """A reason not to encrypt a file, with the value or key that it concerns and a hint."""

    leaf: Leaf
    reason: str
    hint: str


@dataclass(frozen=True)
class SopsDocument:
    """A SOPS file parsed into values and comments with their text offsets, so that they can be replaced in place.

    `section_spans` are the text ranges of the `sops` metadata section, `section_text` is its original text, and `section` has
    its values under flattened keys. `obstacles` are the keys that SOPS could not read in an encrypted file.
    """

    source: SourceText
    leaves: tuple[Leaf, ...]
    comments: tuple[Comment, ...] = ()
    section: Mapping[str, str] = field(default_factory=dict)
    section_spans: tuple[tuple[int, int], ...] = ()
    section_text: str = ""
    obstacles: tuple[Obstacle, ...] = ()

    @cached_property
    def parts(self) -> list[Leaf | Comment]:
        """Return the document's values and comments in text order."""
        return sorted((*self.leaves, *self.comments), key=lambda part: part.start)

    def position(self, part: Leaf | Comment) -> Position:
        return self.source.place(part.start)

    def rewrite(self, changes: Iterable[tuple[int, int, str]]) -> str:
        """Return the text with the `sops` section removed and each (start, end, replacement) in `changes` applied."""
        text, pieces, end = self.source.text, [], 0
        cuts = ((start, stop, "") for start, stop in self.section_spans)
        for start, stop, new in sorted((*changes, *cuts)):
            pieces += [text[end:start], new]
            end = stop
        return "".join((*pieces, text[end:]))


@dataclass(frozen=True, slots=True)
class FileFormat:
    """The functions that parse and write SOPS files in one format: YAML, JSON, dotenv or INI.

    `read` raises StackdError for invalid text. `plain` formats a decrypted value for its place in the file, and `sealed` an
    encrypted one. `section` formats the `sops` metadata section, and `attach` appends it to a text that has none.
    """

    name: str
    read: Callable[[SourceText], SopsDocument]
    plain: Callable[[SopsDocument, Leaf, Value], str]
    sealed: Callable[[SopsDocument, Leaf, str], str]
    section: Callable[[Mapping[str, object]], str]
    attach: Callable[[str, str], str]


def flatten(values: Mapping[str, object]) -> dict[str, str]:
    """Flatten nested mappings and lists into one mapping with SOPS-style keys, such as `age__list_0__map_enc`."""
    flat: dict[str, str] = {}

    def put(name: str, value: object) -> None:
        match value:
            case Mapping():
                for key, inner in value.items():
                    put(f"{name}{MAP}{key}", inner)
            case list() | tuple():
                for index, inner in enumerate(value):
                    put(f"{name}{LIST}{index}", inner)
            case bool():
                flat[name] = "true" if value else "false"
            case _:
                flat[name] = str(value)

    for name, value in values.items():
        put(name, value)
    return flat


def damaged_error(source: SourceText, index: int, message: str, hint: str | None = None) -> StackdError:
    """Return a "secret.file.damaged" error for a syntax problem at character offset `index`."""
    return StackdError("secret.file.damaged", message, position=source.place(index), hint=hint)
