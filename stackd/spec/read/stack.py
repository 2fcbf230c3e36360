"""Reads the top-level sections of one stack file and converts them to long syntax."""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import partial

from stackd.spec.diagnostics.problems import Problems
from stackd.spec.document import Extension, FileObjectDocument, Located, NetworkDocument, VolumeDocument
from stackd.spec.nodes import Mapping, Node, shortened
from stackd.spec.read import keys
from stackd.spec.read.extension import read_stack_extension
from stackd.spec.read.extension_spelling import report_misspelt_extensions
from stackd.spec.read.objects import check_name, read_configs, read_networks, read_secrets, read_volumes
from stackd.spec.read.ports import MAX_PORTS
from stackd.spec.read.service import WrittenService, read_service
from stackd.spec.syntax import shorthand
from stackd.spec.yaml.value import EXTENSION, Fields, Value

DEFAULT_VERSION = "3.13"
_VERSION = re.compile(r"2(\.[0-4])?|3(\.([0-9]|1[0-3]))?")


@dataclass(frozen=True, slots=True)
class Include:
    """An `include` entry: a stack file, with optional overrides, to add to this stack. `env_files` supply its variables."""

    paths: tuple[str, ...]
    project_directory: str = ""
    env_files: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class WrittenStack:
    """The parsed content of one stack file, before `extends`, `env_file`, `include` and override files are merged in."""

    name: str = ""
    version: str = DEFAULT_VERSION
    services: dict[str, WrittenService] = field(default_factory=dict)
    networks: dict[str, NetworkDocument] = field(default_factory=dict)
    volumes: dict[str, VolumeDocument] = field(default_factory=dict)
    secrets: dict[str, FileObjectDocument] = field(default_factory=dict)
    configs: dict[str, FileObjectDocument] = field(default_factory=dict)
    includes: tuple[Located[Include], ...] = ()
    extension: Extension = Extension()
    extras: dict[str, object] = field(default_factory=dict)


def read_stack(root: Node, problems: Problems, *, as_compose: bool = False) -> WrittenStack:
    """Read a stack file from its YAML tree, and add errors to `problems`."""
    report_misspelt_extensions(root, problems)
    fields = Value(root, "", problems).fields(keys.STACK)
    return WrittenStack(
        name=fields.read("name", lambda field: field.sound_text(shorthand.stack_name), ""),
        version=fields.read("version", partial(_version, as_compose=as_compose), DEFAULT_VERSION),
        services=fields.read("services", partial(_services, as_compose=as_compose), {}),
        networks=fields.read("networks", read_networks, {}),
        volumes=fields.read("volumes", read_volumes, {}),
        secrets=fields.read("secrets", read_secrets, {}),
        configs=fields.read("configs", read_configs, {}),
        includes=fields.read("include", _includes, ()),
        extension=fields.read(EXTENSION, read_stack_extension, Extension()),
        extras={name: entry for name, entry in fields.extras().items() if name != EXTENSION},
    )


def read_base_service(root: Node, name: str, problems: Problems) -> dict[str, WrittenService]:
    """Read only the service `name` of a file that `extends` refers to. Return it by name, or nothing if it isn't defined."""
    section = root.entries["services"].value if isinstance(root, Mapping) and "services" in root.entries else None
    if not isinstance(section, Mapping) or name not in section.entries:
        return {}
    report_misspelt_extensions(section.entries[name].value, problems, ("services", name))
    return dict(_read_services({name: Value(section, "services", problems).entries()[name]}))


def _version(value: Value, *, as_compose: bool) -> str:
    """Read the obsolete `version` key, which is only used to reject other Compose file formats."""
    text = value.scalar_text() or ""
    if text and not _VERSION.fullmatch(text):
        if as_compose:  # Compose ignores the key, so people write their program's version there
            return DEFAULT_VERSION
        message = f'unsupported Compose file version "{shortened(text)}"'
        value.error("spec.version.unsupported", message, "remove the line, or use a version from 2.0 to 3.13")
    return DEFAULT_VERSION if text in ("", "3") else text


def _services(section: Value, *, as_compose: bool) -> dict[str, WrittenService]:
    services = section.entries()
    for name, value in services.items():
        check_name(value, partial(shorthand.service_name, has_dots=as_compose), name)
    return dict(_read_services(services))


def _read_services(services: dict[str, Value]) -> Iterator[tuple[str, WrittenService]]:
    """Parse the `services` of a stack file and yield them sorted by name. Report an error and stop once they publish more than
    MAX_PORTS ports in total.
    """
    published = 0
    for name in sorted(services):
        service = read_service(name, services[name])
        if not services[name].is_mapping():
            continue  # already reported; skip it to avoid more errors
        yield name, service
        published += len(service.document.ports)
        if published > MAX_PORTS:
            services[name].key_error(
                "spec.limit.ports", f"the stack publishes more than {MAX_PORTS} ports", "publish fewer ports"
            )
            return


def _includes(value: Value) -> tuple[Located[Include], ...]:
    items = value.items() if value.is_list() else [value]
    found = [Located(item.path, _include(item), item.node) for item in items]
    return tuple(entry for entry in found if entry.value.paths)


def _include(value: Value) -> Include:
    if not value.is_mapping():
        path = value.filled_text()
        return Include((path,) if path else ())
    fields: Fields = value.fields(keys.INCLUDE)
    if "path" not in fields:
        value.error("spec.include.bad", f"{value.path} does not specify a file", "add path: with the file to include")
    return Include(
        fields.read("path", _paths, ()),
        fields.read("project_directory", Value.filled_text, ""),
        fields.read("env_file", _paths, ()),
    )


def _paths(value: Value) -> tuple[str, ...]:
    """Read one path or a list of paths. Empty ones are reported and skipped."""
    items = value.distinct_items() if value.is_list() else [value]
    return tuple(path for item in items if (path := item.filled_text()))
