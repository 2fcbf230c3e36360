"""Finds the variables that wouldn't reach a program or a build, and the values that are unfit for production.

Findings name variables, and never their values.
"""

from __future__ import annotations

import re

from stackd.launch import env_files
from stackd.launch.application import Application, Service
from stackd.launch.findings import Findings, service_edit
from stackd.launch.repository import joined, relative
from stackd.spec.dotenv import VARIABLES_FILE
from stackd.spec.encrypted_variables import ENCRYPTED_SUFFIX
from stackd.spec.passwords import is_password_name, passwords_in
from stackd.spec.placeholders import PLACEHOLDER

_FOR_BROWSERS = ("GATSBY_", "NEXT_PUBLIC_", "PUBLIC_", "REACT_APP_", "VITE_", "VUE_APP_")
_BUNDLES = re.compile(r"\b(npm|yarn|pnpm|bun|vite|next)( run)? build\b|\.env\b")
_REQUIRED = re.compile(r"^if \(!process\.env\.(\w+)\)[\s{]*throw\b", re.MULTILINE)
_MAX_MODULES = 2000
_FOR_DEVELOPMENT = re.compile(r"\w*_ENV=(dev|development|local)$|\w*DEBUG=(1|true|on)$|.*[/@]localhost\b", re.IGNORECASE)


def supply_images(application: Application, findings: Findings) -> None:
    """Give production's values to the programs and builds that find an env file in their image on a laptop."""
    for name, service in application.services.items():
        named = {joined(entry.path) for entry in service.document.env_file}
        for path in env_files.read_from_image(application, service):
            own = env_files.own_version(path, application.loaded.around.named_environment.name)
            versions = [
                joined(application.file.folder, file) for file in (own, own + ENCRYPTED_SUFFIX, path + ENCRYPTED_SUFFIX)
            ]
            is_local = joined(application.file.folder, path) in application.repository.untracked
            if not is_local and not any(map(application.repository.has_file, versions)):
                continue
            if not named and not service.is_proxy:
                edit = service_edit(name, "env_file", [path], "an image that is built from git lacks production's values")
                text = f"pass the variables of {path} to {name}, since the image that the server builds won't have them"
                findings.propose(f"{name}.env:{path}", text, edit, default=not application.is_deployed)
            elif named.isdisjoint((path, own)) and not service.is_proxy:
                text = (
                    f"the image of {name} won't have production's {path}; if it reads that, list it first under its `env_file`"
                )
                findings.note(f"{name}.env:{path}", text)
            _supply_build(application, service, path, versions[0], findings)


def _supply_build(application: Application, service: Service, written: str, own: str, findings: Findings) -> None:
    build = service.build
    assert build is not None
    name = service.name
    repository = application.repository
    path = joined(application.file.folder, written)
    if not repository.has_file(path) and relative(path, build.context) in service.image.inputs:
        text = (
            f"{build.dockerfile} copies {path}, which git doesn't have. Write `{VARIABLES_FILE}*` in that COPY, or remove it."
        )
        findings.obstruct(f"{name}.copy:{written}", text)
    if not service.image.steps or build.ignores(repository, path):
        return
    _check_required_variables(application, service, findings)
    committed = env_files.values_in(repository.read(path) or b"")
    changed = dict(env_files.values_in(repository.read(own) or b"").items() - committed.items())
    public = sorted(key for key in changed if key.startswith(_FOR_BROWSERS) and key not in service.document.build.args)
    if not public or not any(map(_BUNDLES.search, service.image.steps)):
        if not repository.has_file(path):
            text = f"the build of {name} won't have {written}; if a step needs a value, declare an ARG and set `build.args`"
            findings.note(f"{name}.build:{written}", text)
        return
    declared = {key for stage in build.stages for key in stage.variables}
    if missing := ", ".join(f"`ARG {key}`" for key in public if key not in declared):
        text = f"The build of {name} won't have production's {written}. Add {missing} to {build.dockerfile}, before it builds."
        findings.obstruct(f"{name}.build:{written}", text)
        return
    edits = []
    for key in public:
        value = f"${{{key}}}" if written == VARIABLES_FILE else changed[key].replace("$", "$$")
        edits.append(service_edit(name, f"build.args.{key}", value, "the build puts it into public files"))
    findings.propose(f"{name}.arguments", f"pass {', '.join(public)} to the build of {name}, unencrypted", *edits)


def _check_required_variables(application: Application, service: Service, findings: Findings) -> None:
    """Find the variables without which a module refuses to load, if the build loads the modules, as that of Next.js does."""
    build = service.build
    assert build is not None
    repository = application.repository
    if "next build" not in repository.text(joined(build.context, "package.json")):
        return
    known = {key for stage in build.stages for key in stage.variables}
    known.update(env_files.values_in(repository.read(joined(build.context, VARIABLES_FILE)) or b""))
    modules = [path for path in repository.files_in(build.context) if path.endswith((".js", ".mjs", ".ts"))]
    required = {key for path in modules[:_MAX_MODULES] for key in _REQUIRED.findall(repository.text(path))}
    if missing := ", ".join(f"`ARG {key}=http://unused`" for key in sorted(required - known)):
        text = (
            f"The build of {service.name} loads code that fails without some variables, and gets no secret ones. Add "
            f"{missing} to {build.dockerfile}, before it builds. The running program gets production's values."
        )
        findings.obstruct(f"{service.name}.required", text)


def review_values(application: Application, findings: Findings) -> None:
    """Point out the passwords that anybody can read in git, and the values that are meant for a laptop."""
    values = set(application.loaded.environment.own.items())
    for service in application.services.values():
        values.update((name, value) for name, value in service.document.environment.items() if value)
    for path in application.own_files:
        values.update(env_files.values_in(application.repository.read(path) or b"").items())
    passwords = [(name, word) for name, value in values if not PLACEHOLDER.search(value) for word in passwords_in(name, value)]
    for path, text in application.examples.items():
        if names := sorted({name for name, password in passwords if _has_value(text, password)}):
            advice = "choose others for production, and keep them in its encrypted variables"
            findings.note(f"passwords:{path}", f"{', '.join(names)}: the same passwords are committed in {path}; {advice}")
    if names := sorted({name for name, value in values if not value and is_password_name(name)}):
        findings.note("empty", f"{', '.join(names)}: these passwords or keys are empty")
    if names := sorted({name for name, value in values if _FOR_DEVELOPMENT.match(f"{name}={value}")}):
        findings.note("development", f"{', '.join(names)}: these values look as if they were meant for development")


def _has_value(text: str, value: str) -> bool:
    return bool(re.search(rf"""[=:-] ?["']?{re.escape(value)}(?![^\s"'}}@,\]])""", text))
