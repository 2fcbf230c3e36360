"""Finds the variables that wouldn't reach a program, and the values that are unfit for production.

Findings name variables, and never their values.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import NamedTuple

from stackd.launch import env_files
from stackd.launch.application import Application, Service
from stackd.launch.build_variables import FOR_BROWSERS, supply_build
from stackd.launch.findings import Findings, service_edit
from stackd.launch.implicit_env_files import committed_files, read_implicitly
from stackd.launch.overlay import OVERLAY
from stackd.launch.passwords import appears_as_value, replaced_names
from stackd.launch.programs import DEVELOPMENT_MODE
from stackd.launch.repository import joined
from stackd.launch.secret_files import secret_files
from stackd.spec.env.dotenv import VARIABLES_FILE
from stackd.spec.env.encrypted import is_encrypted
from stackd.spec.env.encrypted_variables import ENCRYPTED_SUFFIX
from stackd.spec.env.passwords import is_password_name, passwords_in
from stackd.spec.env.placeholders import PLACEHOLDER
from stackd.spec.nodes import Scalar
from stackd.spec.overlays.omissions import mount_label

DEBUGGING = re.compile(rf"{DEVELOPMENT_MODE.pattern}|\w*DEBUG=(1|true|on|yes)$", re.IGNORECASE)

_FOR_DEVELOPMENT = re.compile(rf"{DEBUGGING.pattern}|.*(/|:.*@)(localhost|127\.0\.0\.1)\b|.*host\.docker\.internal", re.I)
_LOCAL = re.compile(r"localhost|127\.0\.0\.1")
_INTERPOLATION = re.compile(r"\$\{.*?\}|\$\w+")


def supply_images(application: Application, findings: Findings) -> None:
    """Give production's values to the programs and builds that find an env file in their image or a mount on a laptop."""
    repository = application.repository
    folder = application.file.folder
    for service in application.services.values():
        for path in read_implicitly(application, service):
            own = env_files.own_version(path, application.loaded.around.named_environment.name)
            versions = [joined(folder, file) for file in (own, own + ENCRYPTED_SUFFIX, path + ENCRYPTED_SUFFIX)]
            if joined(folder, path) not in repository.untracked and not any(map(repository.has_file, versions)):
                continue
            _supply_program(application, service, path, own, findings)
            if service.build:
                supply_build(application, service, path, versions[0], findings)


def _supply_program(application: Application, service: Service, path: str, own: str, findings: Findings) -> None:
    name = service.name
    key = f"{name}.env:{path}"
    folder = application.file.folder
    named = {joined(entry.path) for entry in service.document.env_file}
    mounts = [mount for mount in service.mounts if application.source_of(mount) == joined(folder, path)]
    if application.repository.has_file(joined(folder, path)):
        mounts = []
    edits = [service_edit(name, "x-stackd.omit.volumes", [mount_label(mount)], "git lacks that file") for mount in mounts]
    if named.isdisjoint((path, own)) and (mounts or not service.is_proxy):
        values = env_files.values_in(application.repository.read(joined(folder, own)) or b"")
        is_addition = bool(values) and all(
            service.document.environment.get(key, value) == value for key, value in values.items()
        )
        if named and not mounts and (path == VARIABLES_FILE or not is_addition):  # a later file would beat the named ones
            remedy = "if it reads that, list it first under its `env_file`"
            findings.note(
                key, f"the image of {name} won't have production's {env_files.local_name(application, path)}; {remedy}"
            )
            return
        edits.append(service_edit(name, "env_file", [path], "an image that is built from git lacks production's values"))
    text = f"pass the variables of {path} to {name}, since the image that the server builds won't have them"
    if mounts:
        text = f"pass the variables of {path} to {name}, in place of the mounted file, which git doesn't have"
    if edits and findings.propose(key, text, *edits, default=not application.is_deployed):
        service.mounts = [mount for mount in service.mounts if mount not in mounts]


def review_values(application: Application, findings: Findings) -> None:
    """Point out the values that the user can still correct: passwords that are in git, and settings for a laptop."""
    values = _values(application)
    passwords = [(name, word) for name, value in values if not PLACEHOLDER.search(value) for word in passwords_in(name, value)]
    named = {name for name, _, _ in _literal_passwords(application)} | replaced_names(findings)
    for path, text in application.examples.items():
        if names := sorted({name for name, password in passwords if appears_as_value(text, password)} - named):
            named.update(names)
            advice = "choose others for production, and keep them in its encrypted variables"
            findings.note(f"passwords:{path}", f"{', '.join(names)}: the same passwords are committed in {path}; {advice}")
    for service in application.services.values():
        values.update(service.variables.items())
    replaced = {name for finding in findings.items for _, name in finding.variables} - replaced_names(findings)
    if names := sorted({name for name, value in values if _FOR_DEVELOPMENT.match(f"{name}={value}")} - replaced):
        remedy = f"set others in production's variables, or under the service's `environment` in {OVERLAY}"
        findings.note("development", f"{', '.join(names)}: these values look as if they were meant for development; {remedy}")


def review_files(application: Application, findings: Findings) -> None:
    """Point out the typed values that have no effect, and the passwords that are empty or written in a committed file."""
    typed = _typed_values(application)
    generated = replaced_names(findings)
    hiding = [literal for literal in _hiding_literals(application, typed) if literal.name not in generated]
    _note_literals("hidden", "production's values have no effect, because the Compose file sets others", hiding, findings)
    committed = [
        literal for literal in _literal_passwords(application) if literal not in hiding and literal.name not in generated
    ]
    _note_literals("literal", "these passwords are committed, so production needs its own variables", committed, findings)
    _review_committed_files(application, findings)
    unfilled = {secret.variable for secret in secret_files(application)}  # these have their own findings
    empty = {name for name, value in _values(application) if not value and is_password_name(name)}
    if names := sorted(empty - unfilled - generated):
        findings.note("empty", f"{', '.join(names)}: these passwords or keys are empty")
    services = application.services.values()
    used = env_files.referenced_names(application).union(unfilled, *(service.document.environment for service in services))
    used = env_files.with_used_names(used, "\n".join(map(application.repository.text, application.own_files)))
    unused = sorted(name for name in typed.keys() - used if not name.startswith("COMPOSE_"))
    if unused and not any(read_implicitly(application, service) for service in services):
        findings.note("unused", f"{', '.join(unused)}: no service gets these; name them under a service's `environment`")


def _values(application: Application) -> set[tuple[str, str]]:
    values = set(application.loaded.environment.own.items())
    for service in application.services.values():
        values.update((name, value) for name, value in service.document.environment.items() if value)
    for path in application.own_files:
        values.update(env_files.values_in(application.repository.read(path) or b"").items())
    return {(name, value) for name, value in values if value != "null"}  # Laravel's word for an unused setting


def _typed_values(application: Application) -> dict[str, str]:
    """Return production's values, except for those that are left from an example or a laptop."""
    left = {item for text in application.examples.values() for item in env_files.values_in(text.encode()).items()}
    values = env_files.own_values(application).items() - left
    return {name: value for name, value in values if value and not _LOCAL.search(value)}


class _Literal(NamedTuple):
    """A variable that a Compose file sets under `environment`."""

    name: str
    service: Service
    node: Scalar


def _literals(application: Application) -> Iterator[tuple[_Literal, str]]:
    for service in application.services.values():
        for name, value in service.document.environment.items():
            node = application.loaded.sources.scalar(f"{service.document.path}.environment.{name}")
            if node and value is not None and not re.search(rf"^{re.escape(name)}$|\$\{{?{re.escape(name)}\b", node.written):
                yield _Literal(name, service, node), value


def _literal_passwords(application: Application) -> Iterator[_Literal]:
    for literal, value in _literals(application):
        written = _INTERPOLATION.sub("", literal.node.written)
        if value != "null" and any(password in written for password in passwords_in(literal.name, value)):
            yield literal


def _hiding_literals(application: Application, typed: Mapping[str, str]) -> Iterator[_Literal]:
    for literal, value in _literals(application):
        name, service, _ = literal
        if typed.get(name, value) == value:
            continue
        reads_file = service.document.env_file or read_implicitly(application, service)
        if reads_file or service.is_store or passwords_in(name, value):  # any other may only share the name
            yield literal


def _note_literals(topic: str, cause: str, literals: list[_Literal], findings: Findings) -> None:
    if not literals:
        return
    places = {f"`${{{name}}}` at {node.source.file}:{node.position().line}": None for name, _, node in literals}
    text = f"{', '.join(sorted({literal.name for literal in literals}))}: {cause}; write {', '.join(places)}"
    if any(service.is_store and is_password_name(name) for name, service, _ in literals):
        text += ". Do that before the first release: a database with data keeps its password until you change it there"
    findings.note(f"{topic}:{literals[0].node.source.file}", text)


def _review_committed_files(application: Application, findings: Findings) -> None:
    """Point out the passwords that a program reads from a committed env file in its image or a mount."""
    exposed: dict[str, set[str]] = {}
    for service in application.services.values():
        for path in committed_files(application, service):
            data = application.repository.read(path) or b""
            if path in application.examples or path in application.own_files or is_encrypted(data):
                continue
            for name, value in env_files.values_in(data).items():
                if passwords_in(name, value) and name not in service.variables and not name.startswith(FOR_BROWSERS):
                    exposed.setdefault(path, set()).add(name)
    for path, names in exposed.items():
        advice = "take that file out of git, and launch asks for production's values"
        findings.note(f"passwords:{path}", f"{', '.join(sorted(names))}: these passwords are committed in {path}; {advice}")
