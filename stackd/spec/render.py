"""Renders a stack document as plain data in canonical form, like `docker stack config`.

Paths are made absolute, env files are merged in, and short syntax is expanded. Absent keys and empty values are omitted.
"""

from __future__ import annotations

import posixpath
from collections.abc import Callable, Iterable, Mapping
from typing import Any

import msgspec
from msgspec.structs import fields

from stackd.base.errors import StackdError
from stackd.spec.deploy import filled_keys_that_risk_data, settings_of
from stackd.spec.document import (
    BuildDocument,
    EnvFileDocument,
    Extension,
    FileObjectDocument,
    Located,
    MountDocument,
    ServiceDocument,
    StackDocument,
    UlimitDocument,
)
from stackd.spec.env.interpolate import SECTIONS, escaped
from stackd.spec.extension.key import ExtensionKey, Scope
from stackd.spec.extension.table import EXTENSION_KEYS
from stackd.spec.plain.table import PLAIN_KEYS
from stackd.spec.stack import MountType
from stackd.spec.stack.loose_pins import DEFAULT_IMAGE_PIN
from stackd.spec.syntax.durations import duration_text
from stackd.spec.volumes.host_paths import host_path
from stackd.spec.yaml.value import EXTENSION

_DURATIONS = frozenset(
    {"interval", "timeout", "start_period", "start_interval", "delay", "monitor", "window", "stop_grace_period"}
)
_SIZES = frozenset({"memory", "mem_limit", "mem_reservation", "memswap_limit"})
"""Size fields that `stackd config` prints as a string with the number of bytes and no unit."""

_TRISTATE = frozenset(key.name for key in PLAIN_KEYS if key.kind.keeps_false)
"""Boolean service fields for which an explicit `false` differs from unset."""

_NOT_PRINTED = frozenset({"other_keys", "inherited", "relabel", "zeros"})
"""Fields that `docker stack config` doesn't print."""

_NOT_PRINTED_IN_BUILD = _NOT_PRINTED | {"pull", "no_cache", "platforms", "additional_contexts", "secrets"}

_ALREADY_APPLIED = frozenset({"env_file", "profiles"})
"""Service keys to leave out when a loaded stack is written back as a stack file, because they have already been applied: env
files are merged into `environment`, and profiles have selected the services.
"""

_HIDDEN = frozenset({"name", "path", "extension", "extras"})
"""Internal fields of a parsed service that are not stack file keys, so `stackd config` does not print them under these
names.
"""

_SERVICE_KEYS = tuple(key for key in EXTENSION_KEYS if Scope.SERVICE in key.scope)
_STACK_KEYS = tuple(key for key in EXTENSION_KEYS if key.scope is Scope.STACK)
"""The `x-stackd` keys to print at the top level. The others have been passed on to the services."""


def render(document: StackDocument, directory: str | None, environment: Mapping[str, str]) -> dict[str, Any]:
    """Convert a parsed stack to the dicts and lists that `stackd config` prints. `directory` and `environment` are used to make
    bind mount paths absolute.
    """
    renderer = _Renderer(directory, environment)
    rendered: dict[str, Any] = {"version": document.version}
    if document.name:
        rendered["name"] = document.name
    rendered["services"] = {name: renderer.service(document.services[name]) for name in sorted(document.services)}
    sections: tuple[tuple[str, Mapping[str, Any], Callable[[Any], dict[str, Any]]], ...] = (
        ("networks", document.networks, _object),
        ("volumes", document.volumes, _object),
        ("secrets", document.secrets, renderer.file_object),
        ("configs", document.configs, renderer.file_object),
    )
    for section, items, show in sections:
        if items:
            rendered[section] = {name: show(items[name]) for name in sorted(items)}
    if extension := _extension(document.extension, _STACK_KEYS):
        rendered[EXTENSION] = extension
    return rendered | document.extras


def as_stack_file(shown: Mapping[str, Any]) -> dict[str, Any]:
    """Convert a rendered stack (as `stackd config` prints it) into a stack file that has the same meaning when loaded from any
    directory.

    Dollar signs are escaped, so that they are not interpolated twice. `env_file` and `profiles` are removed, because they have
    already been applied.
    """
    services = {name: _without(service, _ALREADY_APPLIED) for name, service in shown["services"].items()}
    document = {**shown, "services": services}
    return {name: escaped(value) if name in SECTIONS else value for name, value in document.items()}


def _without(values: Mapping[str, Any], names: frozenset[str]) -> dict[str, Any]:
    return {name: value for name, value in values.items() if name not in names}


class _Renderer:
    """Converts a stack's services, configs and secrets to the dicts that `stackd config` prints, making their relative paths
    absolute.
    """

    def __init__(self, directory: str | None, environment: Mapping[str, str]) -> None:
        self._directory = directory
        self._environment = environment

    def service(self, service: ServiceDocument) -> dict[str, Any]:
        rendered = {name: value for name, value in _record(service).items() if name not in _HIDDEN}
        if service.depends_on and not any(service.depends_on.values()):
            rendered["depends_on"] = list(service.depends_on)
        if extension := _extension(_without_binding_defaults(_with_yielding_keys(service)), _SERVICE_KEYS):
            rendered[EXTENSION] = extension
        if service.volumes:
            rendered["volumes"] = [self._mount(section.value) for section in service.volumes]
        return rendered | service.extras

    def _mount(self, mount: MountDocument) -> dict[str, Any]:
        rendered = _record(mount)
        if mount.type == MountType.BIND:
            rendered["source"] = self._host_path(mount.source)
        return rendered

    def _host_path(self, source: str) -> str:
        try:
            return host_path(source, self._directory, self._environment)
        except StackdError:
            return source  # cannot be resolved; deploying reports the error

    def file_object(self, item: FileObjectDocument) -> dict[str, Any]:
        rendered = _object(item)
        is_file = not item.driver and item.content is None and not item.environment
        if is_file and not item.external:
            rendered["file"] = posixpath.normpath(posixpath.join(self._directory or "", item.file))
        return rendered


def _with_yielding_keys(service: ServiceDocument) -> Extension:
    """List the filled-in orders and failure action in `unless_data`. Once written, they would win over a kept volume."""
    extension = service.extension
    filled = filled_keys_that_risk_data(settings_of(service), extension.filled_fields)
    return msgspec.structs.replace(extension, unless_data=tuple(dict.fromkeys((*extension.unless_data, *filled))))


def _without_binding_defaults(extension: Extension) -> Extension:
    """Leave out the defaults that would mean more once they are written. Loading the output fills them in again."""
    if DEFAULT_IMAGE_PIN in extension.loose_pins:  # it would also pin a service without data
        extension = msgspec.structs.replace(extension, pin_image=None)
    if "update_group" in extension.filled_fields and not extension.unhealthy:  # a written group keeps its unhealthy tasks
        extension = msgspec.structs.replace(extension, group=None)
    return extension


def _extension(extension: Extension, keys: Iterable[ExtensionKey]) -> dict[str, Any]:
    rendered: dict[str, Any] = {}
    for key in keys:
        if key.kind.render is None:
            continue
        value = getattr(extension, key.field)
        if value != key.kind.absent:
            section = rendered.setdefault(key.section, {}) if key.section else rendered
            section[key.name] = key.kind.render(value)
    return rendered


def _object(item: Any) -> dict[str, Any]:
    extras: dict[str, Any] = item.extras
    return {name: value for name, value in _record(item).items() if name != "extras"} | extras


def _record(record: Any) -> dict[str, Any]:
    """Convert one parsed section of a stack file to a dict for printing, omitting empty and default fields."""
    rendered: dict[str, Any] = {}
    hidden = _NOT_PRINTED_IN_BUILD if isinstance(record, BuildDocument) else _NOT_PRINTED
    for field in fields(record):
        value = getattr(record, field.name)
        if (
            field.name in hidden
            or value is None
            or value == field.default
            or (field.default not in (None, True) and _is_empty(value))
        ):
            continue
        if value is False and field.default is None and field.name not in _TRISTATE:
            continue
        rendered[field.name] = _value(field.name, value)
    return rendered


def _is_empty(value: Any) -> bool:
    """Return True if a value is empty and can be left out when a stack is printed. Not used for optional sections such as
    `healthcheck`, whose presence alone is meaningful.
    """
    return value in ("", 0, (), {}) or (isinstance(value, msgspec.Struct) and not _record(value))


def _value(name: str, value: Any) -> Any:
    match value:
        case Located():
            return _value(name, value.value)
        case EnvFileDocument(path=path, required=True):
            return path
        case UlimitDocument():
            return value.single or {"soft": value.soft, "hard": value.hard}
        case dict():
            return {key: _value(key, item) for key, item in sorted(value.items())}
        case float() if value.is_integer():
            return int(value)
        case tuple():
            return [_value(name, item) for item in value]
        case int() if name in _DURATIONS and not isinstance(value, bool):
            return duration_text(value)
        case int() if name in _SIZES:
            return str(value)
        case _:
            return _record(value) if isinstance(value, msgspec.Struct) else value
