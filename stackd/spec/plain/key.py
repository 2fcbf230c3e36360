"""The columns of the table of plain keys."""

from __future__ import annotations

import enum
from collections.abc import Callable
from dataclasses import KW_ONLY, dataclass
from typing import Any

from stackd.base.levels import field_level
from stackd.spec.plain.kinds import Kind
from stackd.spec.stack import ContainerSpec, Resources, TaskSpec


class Section(enum.StrEnum):
    """The parts of Docker's container JSON. A create request has the fields of `Config` at its top level."""

    CONFIG = "Config"
    HOST = "HostConfig"


@dataclass(frozen=True, slots=True)
class DockerField:
    """A field of Docker's container JSON.

    - `api`: the first API version that has it, if some supported versions don't.
    - `default`: what Docker reports if the field wasn't sent, unless that is an empty value.
    - `from_image`: the image supplies the default.
    - `varies`: the default differs between hosts or containers, so any value matches a service that doesn't set the key.
    """

    section: Section
    name: str
    _: KW_ONLY
    api: tuple[int, int] = (0, 0)
    default: object = None
    from_image: bool = False
    varies: bool = False


class Need(enum.Enum):
    """A thing that the process executor may lack. A task has NAMESPACES if the daemon is root, or if it runs an image."""

    NOTHING = enum.auto()
    NAMESPACES = enum.auto()
    ROOT = enum.auto()
    DOCKER = enum.auto()
    WINDOWS = enum.auto()


@dataclass(frozen=True, slots=True)
class ProcessSupport:
    """The condition under which the process executor accepts a key: it `needs` something for the values that `when` selects.

    `condition` says `when` in words, for the reference. `subject` and `hint` go into the refusal. `subject` may use {name} and
    {value}.
    """

    needs: Need
    subject: str = "{name}"
    when: Callable[[Any], bool] = bool
    condition: str = ""
    hint: str | None = None


@dataclass(frozen=True, slots=True)
class PlainKey:
    """One plain key. `name` is the key in a stack file, and the field of `ServiceDocument`.

    - `process`: support without Docker. Anything but DOCKER and WINDOWS needs code in the process executor.
    - `host_access`: set if the key needs `host` on the allowlist. The phrase follows the service's name in the refusal, and may
      use {value}.
    - `opt_in`: a release accepted the key and ignored it. So that such files deploy as before, it applies only while the
      service's `x-stackd.confirm` names it. Its kind must accept every value that the release did.
    - `record`, `stored_as`: the part of the task's spec that stores it, and the field's name if it differs. `Resources` means
      the limits.
    """

    name: str
    kind: Kind
    help: str
    docker: DockerField
    process: ProcessSupport
    _: KW_ONLY
    host_access: str = ""
    opt_in: bool = False
    record: type[ContainerSpec | Resources] = ContainerSpec
    stored_as: str = ""

    @property
    def field(self) -> str:
        return self.stored_as or self.name

    @property
    def path(self) -> str:
        """Return the dotted path of the stored field in a task's spec."""
        return f"{'container' if self.record is ContainerSpec else 'limits'}.{self.field}"

    @property
    def level(self) -> int:
        """Return the feature level that managers and nodes need for the key, which its stored field declares."""
        return field_level(self.record, self.field)

    def value_in(self, task: TaskSpec) -> Any:
        return getattr(task.container if self.record is ContainerSpec else task.limits, self.field)

    def items_in(self, task: TaskSpec) -> tuple[Any, ...]:
        """Return the items of the key's list, or else its one value, or nothing if the task doesn't set it."""
        value = self.value_in(task)
        if not self.kind.is_set(value):
            return ()
        return tuple(value) if self.kind.json_type == tuple[str, ...] else (value,)
