"""Merges an override document into a base document, as the Docker CLI does with multiple Compose files.

Scalars in the override win. Mappings are merged recursively. Lists are concatenated, with two exceptions: items with a unique
key (ports, volumes, configs, secrets) are merged by that key, and commands, including the health check's, are replaced.
Top-level networks, volumes, configs and secrets are replaced as a whole.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Mapping
from functools import cache
from typing import Any

import msgspec
from msgspec.structs import fields, replace

from stackd.spec.document import (
    AttachmentDocument,
    Extension,
    HealthcheckDocument,
    Located,
    LoggingDocument,
    MountDocument,
    PortDocument,
    ReferenceDocument,
    ServiceDocument,
    StackDocument,
)


def merge_stacks(base: StackDocument, upper: StackDocument, *, as_compose: bool = False) -> StackDocument:
    """Merge the stack from a Compose override file, `upper`, into `base` and return the result."""
    services = dict(base.services)
    for name, service in upper.services.items():
        services[name] = merge_services(services[name], service, as_compose=as_compose) if name in services else service
    return replace(
        base,
        name=upper.name or base.name,
        services=services,
        networks={**base.networks, **upper.networks},
        volumes={**base.volumes, **upper.volumes},
        secrets={**base.secrets, **upper.secrets},
        configs={**base.configs, **upper.configs},
        extension=merge_records(base.extension, upper.extension, {}),
        extras={**base.extras, **upper.extras},
    )


def with_defaults(stack: StackDocument) -> StackDocument:
    """Apply the top-level `x-stackd` settings as defaults to every service. `rehearse` is one setting for the whole stack: its
    own, or else that of an included file, which has passed it to its services.
    """
    included = (service.extension.rehearse for service in stack.services.values())
    rehearse = stack.extension.rehearse or next(filter(None, included), None)
    if (extension := replace(stack.extension, rehearse=rehearse)) == Extension():
        return stack
    services = {
        name: replace(service, extension=replace(merge_records(extension, service.extension, {}), rehearse=rehearse))
        for name, service in stack.services.items()
    }
    return replace(stack, services=services, extension=extension)


def merge_services(base: ServiceDocument, upper: ServiceDocument, *, as_compose: bool = False) -> ServiceDocument:
    """Merge the overriding service definition `upper` into a base definition. The result has the name and key path of
    `upper`. With `as_compose`, ports on different host addresses are different ports.
    """
    merged: ServiceDocument = merge_records(base, upper, _COMPOSE_SPECIAL if as_compose else _SPECIAL)
    return replace(merged, name=upper.name, path=upper.path)


def merge_records[T](base: T, upper: T, special: Mapping[str, Callable[[Any, Any], Any]]) -> T:
    """Merge a section of an override file (`upper`) into the same section of the base file, field by field. Fields that `upper`
    does not set keep the value from `base`. `special` gives the merge function for fields with their own rules.
    """
    changes: dict[str, Any] = {}
    for name, unsaid in _fields(type(base)):  # type: ignore[arg-type]  # classes are hashable
        lower, above = getattr(base, name), getattr(upper, name)
        if above != unsaid:
            changes[name] = special[name](lower, above) if name in special else _values(lower, above)
    return replace(base, **changes)  # type: ignore[type-var]  # every record is a dataclass


def field_default(kind: type, name: str) -> Any:
    """Return the default of the field `name` in the struct type `kind`, which is its value when the stack file omits the
    key.
    """
    return dict(_fields(kind))[name]


@cache
def _fields(kind: type) -> tuple[tuple[str, Any], ...]:
    """Return the name and default value of each field of a record."""
    return tuple(
        (field.name, field.default if field.default_factory is msgspec.NODEFAULT else field.default_factory())
        for field in fields(kind)
    )


def _values(lower: Any, above: Any) -> Any:
    if isinstance(above, dict) and isinstance(lower, dict):
        return {**lower, **{name: _entry(lower.get(name), value) for name, value in above.items()}}
    if isinstance(above, tuple) and isinstance(lower, tuple):
        return (*lower, *above)
    if isinstance(above, msgspec.Struct) and type(above) is type(lower):
        return merge_records(lower, above, {})
    return above


def _entry(lower: Any, above: Any) -> Any:
    """Merge one mapping value from an override file into its base value. Network attachments are merged but their aliases are
    replaced. Ulimits are replaced.
    """
    if isinstance(above, AttachmentDocument) and isinstance(lower, AttachmentDocument):
        return replace(merge_records(lower, above, {}), aliases=above.aliases)
    return lower if isinstance(lower, AttachmentDocument) and above is None else above


def _with_all_aliases(lower: dict[str, Any], above: dict[str, Any]) -> dict[str, Any]:
    """Merge network attachments as Compose does, which keeps the aliases of both."""
    merged: dict[str, Any] = _values(lower, above)
    for key in lower.keys() & above.keys():
        if lower[key] is not None and above[key] is not None:
            more = tuple(one for one in lower[key].aliases if one not in above[key].aliases)
            merged[key] = replace(merged[key], aliases=(*more, *above[key].aliases), inherited=(*more, *above[key].inherited))
    return merged


def _replaced[T](lower: Any, above: T) -> T:
    return above


def _logging(lower: LoggingDocument | None, above: LoggingDocument) -> LoggingDocument:
    """Merge two `logging` sections. Options are merged only if the drivers do not differ."""
    if lower is None or (lower.driver and above.driver and lower.driver != above.driver):
        return above
    return LoggingDocument(driver=above.driver or lower.driver, options={**lower.options, **above.options})


def _healthcheck(lower: HealthcheckDocument | None, above: HealthcheckDocument) -> HealthcheckDocument:
    return above if lower is None else merge_records(lower, above, {"test": _replaced})


def _by(key: Callable[[Any], Hashable]) -> Callable[[Any, Any], Any]:
    """Return a function that merges and sorts lists by `key`. A later item replaces an earlier one with the same key."""

    def merge[T](lower: Iterable[Located[T]], above: Iterable[Located[T]]) -> tuple[Located[T], ...]:
        named = {key(item.value): item for item in (*lower, *above)}
        return tuple(sorted(named.values(), key=lambda item: key(item.value)))  # type: ignore[arg-type,return-value]

    return merge


def _port(port: PortDocument) -> Hashable:
    """Return the values that identify a published port when an override file is merged: the published port and protocol, plus
    the target port if the published port is assigned dynamically.
    """
    return port.published, port.protocol or "tcp", 0 if port.published else port.target


def _target(mount: MountDocument) -> Hashable:
    return mount.target


def _source(reference: ReferenceDocument) -> Hashable:
    return reference.source


_SPECIAL: Mapping[str, Callable[[Any, Any], Any]] = {
    "command": _replaced,
    "entrypoint": _replaced,
    "healthcheck": _healthcheck,
    "logging": _logging,
    "ports": _by(_port),
    "volumes": _by(_target),
    "configs": _by(_source),
    "secrets": _by(_source),
}

_COMPOSE_SPECIAL = {**_SPECIAL, "ports": _by(lambda port: (_port(port), port.host_ip)), "networks": _with_all_aliases}
