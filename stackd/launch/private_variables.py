"""Keeps from a service the passwords in `.env` that are meant for other services, if the launch is what would pass them.

Any other variable arrives, as it does on the laptop. Libraries read names such as `PGPASSWORD` that no committed code has.
"""

from __future__ import annotations

import re

from stackd.launch import env_files, written_files
from stackd.launch.accounts import find_accounts, is_spare_root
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
            names |= _private_passwords(application)
        names -= service.document.environment.keys()
        if not names:
            continue
        names -= _named_in_code(application, service, names)
        edits = [service_edit(service.name, f"environment.{name}", "", "only for other services") for name in sorted(names)]
        text = f"keep {', '.join(sorted(names))} from {service.name}: the Compose file gives that only to other services"
        if edits:
            findings.propose(f"{service.name}.withhold", text, *edits)


def _private_passwords(application: Application) -> set[str]:
    """Return the variables with the password of a spare database root, or of a ready-made program's admin."""
    accounts = list(find_accounts(application))
    private: set[str] = set()
    needed: set[str] = set()
    for account in accounts:
        node = application.loaded.sources.scalar(f"{account.service.document.path}.environment.{account.name}")
        names = env_files.references_in(node.written if node else "") or {account.name}
        if account.secret:
            names = {account.secret.variable}
        is_foreign_admin = not (account.family or account.service.build) and node is not None
        if is_foreign_admin or is_spare_root(account, accounts):
            private |= names
        elif account.family or account.service.build:
            needed |= names
    return (private - needed) & application.loaded.environment.own.keys()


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
