"""Stack file positions of service settings. They are sent with a stack so that the cluster can cite the line of a change."""

from __future__ import annotations

from collections.abc import Callable, Iterator

from stackd.base.errors import Position
from stackd.base.records import Record
from stackd.spec.stack import ContainerSpec, ServiceSettings, ServiceSpec, StackSpec, TaskSpec

_NO_SETTINGS = ServiceSettings()
_NO_TASK = TaskSpec(container=ContainerSpec(image=""))


class KeyPosition(Record):
    """The stack file and line on which a service's `key` is set ("" for the service itself), so that the cluster can cite it
    when reporting a change. `service` includes the stack prefix.
    """

    service: str
    key: str
    file: str
    line: int


def key_positions(
    stack: StackSpec, position: Callable[[str], Position | None], is_new: Callable[[str], bool] = lambda _name: False
) -> Iterator[KeyPosition]:
    """Yield the stack file line of each service and of each of its non-default settings, so that the cluster can cite the line
    of a change. `position` looks up a dotted key path.

    For a service that `is_new` in the cluster, only the service's own position is needed, so the slow lookups are skipped.
    """
    for service in stack.services:
        keys = () if is_new(f"{stack.name}_{service.name}") else _written_keys(service)
        for key in ("", *keys):
            path = f"services.{service.name}.{key}" if key else f"services.{service.name}"
            if (found := position(path)) is not None:
                yield KeyPosition(service=f"{stack.name}_{service.name}", key=key, file=found.file, line=found.line)


def _written_keys(service: ServiceSpec) -> dict[str, None]:
    from stackd.spec.diff.changes import changed_fields, file_key  # lazy import: most commands only need `KeyPosition`

    changes = (*changed_fields(_NO_SETTINGS, service.settings), *changed_fields(_NO_TASK, service.task))
    return dict.fromkeys(file_key(field) for field, _, _ in changes)
