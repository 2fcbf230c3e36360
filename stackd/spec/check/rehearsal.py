"""Checks that `x-stackd.rehearse` fits the stack's services."""

from __future__ import annotations

from stackd.spec.deploy import JOB_MODES, mode_of
from stackd.spec.diagnostics.path_problems import PathProblems
from stackd.spec.document import StackDocument

_PATH = "x-stackd.rehearse"


def check_rehearsal(document: StackDocument, problems: PathProblems) -> None:
    settings, services = document.extension.rehearse, document.services
    if settings is None or problems.form_is_wrong:
        return
    if not any(one.extension.backup for one in services.values()):
        message = f"{_PATH}: no service has backups to rehearse on"
        problems.key_error("spec.rehearse.bad", message, _PATH, "add x-stackd.backup to the services that have volumes")
    for name in (name for name in settings.services if name not in services):
        message = f'{_PATH}.services: the stack has no service "{name}"'
        problems.key_error("spec.rehearse.bad", message, f"{_PATH}.services", f"choose from: {', '.join(sorted(services))}")
    if settings.check and (settings.check not in services or mode_of(services[settings.check]) not in JOB_MODES):
        message = f'{_PATH}.check: the stack has no job "{settings.check}"'
        problems.key_error("spec.rehearse.bad", message, f"{_PATH}.check", "name a service with deploy.mode: replicated-job")
