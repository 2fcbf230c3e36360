"""Proposes the overlay and the variables of a launched application's previews.

Every branch can read those variables, so they are made only from what is readable in the repository, and from new passwords.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cache
from typing import Any

from msgspec.structs import replace

from stackd.engine.state.values.source_previews import NUMBER_PLACEHOLDER
from stackd.launch import env_files
from stackd.launch.application import Application
from stackd.launch.findings import Edit, Override, service_edit
from stackd.launch.repository import joined
from stackd.launch.routes import routes_of
from stackd.launch.variables import DEBUGGING
from stackd.launch.yaml_edits import with_edits
from stackd.spec.env.passwords import URL_PASSWORD, is_password_name
from stackd.spec.extension.structured import render_route
from stackd.spec.named_environment import HOST_VARIABLE, NUMBER_VARIABLE
from stackd.spec.nodes import plain
from stackd.spec.stack import TLS_AUTO, TLS_OFF

_HEADER = "# What differs in the preview of a pull request. stackd merges this last."
# The defaults let `stackd validate` load the files without a pull request.
_HOST = f"${{{HOST_VARIABLE}:-preview.localhost}}"
_NUMBER = f"${{{NUMBER_VARIABLE}:-0}}"
_LOCALHOST = re.compile(r"(?<!preview\.)\blocalhost\b|\b127\.0\.0\.1\b")
_SHARING_KEYS = frozenset({"name", "external", "driver_opts", "ipam"})


def preview_hosts(application: Application, patterns: Sequence[str]) -> dict[str, str]:
    """Return the text that replaces each of production's host names, or "" if no pattern is left for it.

    Names that lead to the same services, such as one with `www.` and one without, share a pattern.
    """
    targets: dict[str, set[object]] = {}
    for service in application.services.values():
        for route in routes_of(service.document):
            if not route.redirect:
                targets.setdefault(route.host, set()).add((service.name, route.path, route.port))
    others = (pattern.replace(NUMBER_PLACEHOLDER, _NUMBER) for pattern in patterns[1:])
    sites = dict.fromkeys(frozenset(targets[host]) for host in sorted(targets, key=lambda host: host.count(".")))
    names = dict(zip(sites, (_HOST, *others), strict=False))
    return {host: names.get(frozenset(site), "") for host, site in targets.items()}


def overlay_text(application: Application, hosts: Mapping[str, str]) -> str:
    """Write the overlay that gives a preview its own host names, volumes and networks."""
    files = [plain(root, as_written=True) for root in application.loaded.sources.roots()]
    edits = [*_route_edits(application, hosts), *_variable_edits(files, hosts)] or [Edit(("services",), {}, "none differs")]
    for kind in ("volumes", "networks"):
        for file in files:
            shared = (name for name, keys in _mapping(file, kind).items() if _SHARING_KEYS.intersection(keys or ()))
            edits += (Edit((kind, name), Override({}), "each preview has its own") for name in shared)
    return with_edits(_HEADER, "the previews' overlay", edits)


def _route_edits(application: Application, hosts: Mapping[str, str]) -> Iterator[Edit]:
    for service in application.services.values():
        routes = routes_of(service.document)
        moved = {}
        for route in routes:
            if hosts.get(route.host) and not route.redirect:
                tls = TLS_OFF if route.tls == TLS_OFF else TLS_AUTO
                port = route.port or next(iter(service.known_ports), 80)
                moved[hosts[route.host], route.path] = render_route(replace(route, host=hosts[route.host], tls=tls, port=port))
        if routes:
            yield service_edit(service.name, "x-stackd.route", Override(list(moved.values())), "not production's name")


def _variable_edits(files: Sequence[object], hosts: Mapping[str, str]) -> Iterator[Edit]:
    written = {}
    for file in files:
        for service, keys in _mapping(file, "services").items():
            for name, value in _mapping(keys, "environment").items():
                written["services", service, "environment", name] = str(value)
    for path, value in written.items():
        if (moved := _with_hosts(value, hosts)) != value:
            yield Edit(path, moved, "not production's name")


def _mapping(parent: object, key: str) -> dict[str, Any]:
    value = parent.get(key) if isinstance(parent, dict) else None
    if isinstance(value, list):
        return dict(str(item).partition("=")[::2] for item in value)
    return value if isinstance(value, dict) else {}


def _with_hosts(text: str, hosts: Mapping[str, str]) -> str:
    return re.sub(r"[\w.-]+", lambda word: hosts.get(word[0]) or word[0], text)


def laptop_notes(path: str, text: str) -> Iterator[str]:
    """Name the variables in the text of the previews' file `path` that only suit a laptop."""
    values = env_files.values_in(text.encode())
    if local := [name for name, value in values.items() if _LOCALHOST.search(value)]:
        remedy = f"For the preview's own host name, write ${{{HOST_VARIABLE}}} with `stackd secret edit {path}`."
        yield f"{', '.join(local)}: these variables contain localhost. {remedy}"
    if debugging := [name for name, value in values.items() if DEBUGGING.match(f"{name}={value}")]:
        yield f"{', '.join(debugging)}: these variables switch debugging on, and anybody can open a preview."


class VariableProposals:
    """Writes env files. Equal passwords of the examples stay equal in all of them, so that a URL still opens its database."""

    def __init__(self, application: Application, hosts: Mapping[str, str], new_password: Callable[[], str]) -> None:
        self._application = application
        self._hosts = hosts
        self._password_for = cache(lambda _example: new_password())
        self.unknown: list[str] = []
        """The variables that were left empty for lack of an example."""

    def text(self, path: str, names: Sequence[str], readable: Mapping[str, str]) -> str:
        """Write the previews' version of the env file `path`. Production's has these `names` and `readable` values."""
        repository = self._application.repository
        examples: dict[str, str] = {}
        for example in reversed(env_files.examples_of(repository, joined(self._application.file.folder, path))):
            examples |= env_files.values_in(repository.read(example) or b"")
        lines = ["# Whoever may push a branch can read these values. Use none of production's secrets."]
        for name in names:
            value = readable[name] if name in readable else self._with_new_passwords(name, examples.get(name, ""))
            if not value and name not in readable:
                self.unknown.append(name)
            lines.append(f"{name}={_with_hosts(env_files.quoted(value), self._hosts)}")
        return "\n".join(lines) + "\n"

    def _with_new_passwords(self, name: str, example: str) -> str:
        if is_password_name(name):
            return self._password_for(example or name)
        return URL_PASSWORD.sub(lambda found: f"{found['user']}:{self._password_for(found['password'])}@", example)
