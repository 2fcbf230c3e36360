"""The columns of the table of `x-stackd` keys.

Only the settings with `to_agent` reach the nodes, or scaling a service would resend all of its assignments.
"""

from __future__ import annotations

import enum
from collections.abc import Callable
from typing import Any

import msgspec

from stackd.spec.document import ServiceDocument
from stackd.spec.extension.kinds import Kind
from stackd.spec.stack import ServiceSettings, TaskSpec


class Scope(enum.Flag):
    """The places where a file may set a key. With BOTH, the top level gives the default for all services."""

    SERVICE = enum.auto()
    STACK = enum.auto()
    BOTH = SERVICE | STACK


class ToAgent(enum.Enum):
    """The way in which a setting reaches the nodes. They get all of a `TaskSpec` in any case."""

    COPY = enum.auto()
    """It goes into the field of `Assignment` that has the same name, also for running tasks. The cluster refuses the key while
    a node is too old for it."""
    OPTIONAL_COPY = enum.auto()
    """Like COPY, but older nodes may ignore it."""
    COMPUTED = enum.auto()
    """It is refused like COPY, but the dispatcher has its own code for what each task gets."""


class Stored(msgspec.Struct, frozen=True):
    """A stored field that a key sets. It keeps its default if the key is absent, or if the value is None.

    - `compute`: gives the value, if the `store` of the key's kind isn't enough.
    - `record`: a change of a `TaskSpec` replaces the tasks, and one of `ServiceSettings` doesn't.
    - `shown_as`: the field's name in plans, if that isn't the key's full path.
    """

    field: str
    compute: Callable[[ServiceDocument], Any] | None = None
    record: type[ServiceSettings | TaskSpec] = ServiceSettings
    to_agent: ToAgent | None = None
    shown_as: str = ""


class ExtensionKey:
    """One key. `path` is its place under `x-stackd`, such as `fence` or `update.group`.

    - `help`: Markdown for the reference. The schema gets it without the links.
    - `default`: what an absent key means, as a file would write it. It only informs: the stored field's default decides.
    - `default_text`: what the reference says in place of `default`.
    - `field`: the field of `Extension`, if it isn't the last part of `path`. "" means that the value is only checked.
    """

    def __init__(
        self,
        path: str,
        kind: Kind,
        help: str,
        *stored: Stored,
        scope: Scope = Scope.SERVICE,
        default: object = None,
        default_text: str | None = None,
        field: str | None = None,
    ) -> None:
        self.path = path
        self.section, _, self.name = path.rpartition(".")
        self.kind = kind
        self.help = help
        self.stored = stored
        self.scope = scope
        self.default = default
        self.default_text = default_text
        self.field = self.name if field is None else field
