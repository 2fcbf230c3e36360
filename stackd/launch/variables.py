"""Finds the variables that wouldn't reach a program, and the values that are unfit for production.

Findings name variables, and never their values.
"""

from __future__ import annotations

import re

from stackd.launch import env_files
from stackd.launch.application import Application
from stackd.launch.build_variables import supply_build
from stackd.launch.findings import Findings, service_edit
from stackd.launch.repository import joined
from stackd.spec.env.encrypted_variables import ENCRYPTED_SUFFIX
from stackd.spec.env.passwords import is_password_name, passwords_in
from stackd.spec.env.placeholders import PLACEHOLDER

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
            supply_build(application, service, path, versions[0], findings)


def review_values(application: Application, findings: Findings) -> None:
    """Point out the passwords that anybody can read in git, and the values that are meant for a laptop."""
    values = set(application.loaded.environment.own.items())
    for service in application.services.values():
        values.update((name, value) for name, value in service.document.environment.items() if value)
    for path in application.own_files:
        values.update(env_files.values_in(application.repository.read(path) or b"").items())
    values = {(name, value) for name, value in values if value != "null"}  # Laravel's word for an unused setting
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
