"""Keeps from a service the variables of `.env` that are meant for other services, if the launch is what would pass them."""

from __future__ import annotations

import re

from stackd.launch import env_files, written_files
from stackd.launch.application import Application, Service
from stackd.launch.findings import YES, Findings, service_edit
from stackd.spec.env.dotenv import VARIABLES_FILE

_MAX_FILES = 1000


def withhold_variables(application: Application, findings: Findings) -> None:
    added = {name: users for finding in findings.items for name, users in finding.added.items()}
    supplied = {finding.key for finding in findings.items if finding.answer == YES and finding.edits}
    for service in application.services.values():
        is_supplied = f"{service.name}.env:{VARIABLES_FILE}" in supplied
        is_listed = VARIABLES_FILE in env_files.listed_files(application, service)
        if not (is_supplied or is_listed):
            continue
        names = {name for name, users in added.items() if service.name not in users}
        if not is_listed:
            names |= _given_only_to_others(application, service)
        names -= service.document.environment.keys()
        if not names:
            continue
        names -= _named_in_code(application, service, names)
        edits = [service_edit(service.name, f"environment.{name}", "", "only for other services") for name in sorted(names)]
        text = f"keep {', '.join(sorted(names))} from {service.name}: the Compose file gives that only to other services"
        if edits:
            findings.propose(f"{service.name}.withhold", text, *edits)


def _given_only_to_others(application: Application, service: Service) -> set[str]:
    """Return the variables that the Compose file puts into other containers. One that sets a port or a tag goes into none."""
    given = {name: env_files.names_given_to(application, other) for name, other in application.services.items()}
    own = given.pop(service.name)
    return (set().union(*given.values()) - own) & application.loaded.environment.own.keys()


def _named_in_code(application: Application, service: Service, names: set[str]) -> set[str]:
    """Return the variables that a program seems to read from its `.env`, as many do for the database's password."""
    folders = [application.source_of(mount.value) for mount in service.document.volumes]
    if service.build:
        folders.append(service.build.context)
    paths = [path for folder in folders if folder is not None for path in written_files.without_tests(application, folder)]
    settings = set(written_files.settings_files(application))
    paths = [path for path in paths if path in settings or written_files.is_code(path)]
    paths.sort(key=lambda path: (path not in settings, path.count("/")))
    found: set[str] = set()
    for path in paths[:_MAX_FILES]:
        text = application.repository.text(path)
        found.update(name for name in names - found if _is_named(name, text))
        if found == names:
            break
    return found


def _is_named(name: str, text: str) -> bool:
    """Some libraries match a setting in lower case with its variable. A single word in lower case is just a word."""
    return bool(re.search(rf"\b{re.escape(name)}\b", text, re.IGNORECASE if "_" in name else re.NOFLAG))
