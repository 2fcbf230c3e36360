"""Asks which command runs before each release, and writes the job for it."""

from __future__ import annotations

import re

from stackd.launch import sharing, variants
from stackd.launch.application import Application, Service
from stackd.launch.files import MIGRATE, no_job_comment, overlay_path
from stackd.launch.findings import NO, NONE, YES, Edit, Findings, bad_answer
from stackd.launch.programs import PROCFILE, split_command
from stackd.spec.compose.depends_on import awaited_to_complete

_MIGRATES = re.compile(r"(?<!make)migrat|upgrade head|db[: ](prepare|push|upgrade)|flyway|liquibase")
_RUNS_ARGUMENTS = re.compile(r"\$\{?[@*]|\b(tini|dumb-init)( --)?$")
_RETRIES = 4
"""With their delays, enough for the first start of a database. A new health check would restart a deployed one."""


def ask_for_migrations(application: Application, serving: list[Service], findings: Findings) -> None:
    """Ask once for each built program, unless a service already migrates."""
    texts = [" ".join((name, job.image, *job.command)) for name, job in application.loaded.document.services.items()]
    texts += map(application.start_script, application.services.values())
    if any(_MIGRATES.search(re.sub("#.*", "", text)) for text in texts):
        return
    awaited = awaited_to_complete(application.loaded.document)
    programs: dict[str, list[Service]] = {}
    for service in (*serving, *(other for other in application.services.values() if other not in serving)):
        if service.build and not (service.is_store or service.is_proxy or service.name in awaited):
            programs.setdefault(service.build.dockerfile, []).append(service)
    with_stores = [users for users in programs.values() if any(_stores_of(application, user) for user in users)]
    for users in with_stores or programs.values():
        _ask_for_command(application, users, findings)


def _ask_for_command(application: Application, users: list[Service], findings: Findings) -> None:
    """Ask for the program that all of the `users` run. The job gets the settings of the first."""
    service = users[0]
    key = f"{service.name}.{MIGRATE}"
    if no_job_comment(key) in application.repository.text(overlay_path(application.file)):
        return
    offered = variants.procfile_command(application, service, "release")
    choices = f"or {NONE}"
    if offered:
        choices = f"{PROCFILE} for the Procfile's ({offered}), {choices}"
    text = f"Command that runs before each release of {service.name}, such as a migration, {choices}"
    question = findings.ask(key, text, NONE, is_required=False)
    if question.answer is None:
        text = f"this and later releases run no migration without a job; `--answer {key}=COMMAND` adds one"
        findings.note(f"{service.name}.unmigrated", text)
    if question.answer is None or question.answer == NONE:
        return
    command = offered if question.answer == PROCFILE else question.answer
    if not command or command in (YES, NO):
        raise bad_answer(question, f"give a command, {choices}")
    split_command(question, command)
    job = MIGRATE
    has_other_job = any(finding.topic == MIGRATE and finding.edits for finding in findings.items)
    if has_other_job or job in application.loaded.document.inactive:
        job = f"{service.name}-{MIGRATE}"
    question.edits += _job_edits(application, service, job, command)
    done = {"condition": "service_completed_successfully"}
    question.edits += (
        Edit(("services", user.name, "depends_on", job), done, "the old version serves until then") for user in users
    )
    for mount in sharing.data_mounts(service):
        if not mount.source and sharing.has_database(application, service, mount):
            text = f"The job would get its own, empty {mount.target}. Give {service.name} a named volume there."
            findings.obstruct(f"{service.name}.anonymous:{mount.target}", text)


def _job_edits(application: Application, service: Service, job: str, command: str) -> list[Edit]:
    entrypoint = " ".join(service.document.entrypoint) or service.image.entrypoint
    scripts = map(application.repository.text, application.scripts_in(service, entrypoint))
    key = "command"
    if entrypoint and not any(map(_RUNS_ARGUMENTS.search, (entrypoint, *scripts))):
        key = "entrypoint"  # that of the service would start its server
    stores = _stores_of(application, service) or [name for name, other in application.services.items() if other.is_store]
    awaited = sorted(set(stores) - awaited_to_complete(application.loaded.document))
    restart = Edit(("services", job, "restart"), "no", "if it fails, the release fails")
    if unchecked := [name for name in awaited if not application.services[name].document.healthcheck]:
        reason = f'without a health check, {unchecked[0]} may not listen yet; with one, write "no"'
        restart = Edit(restart.path, f"on-failure:{_RETRIES}", reason)
    return [
        Edit(("services", job, "x-stackd", "based_on"), service.name, "with its build, variables and volumes"),
        Edit(("services", job, key), command.replace("$", "$$"), "runs before each release that changes those"),
        restart,
        *(Edit(("services", job, "depends_on", name), {"condition": "service_healthy"}, "it starts first") for name in awaited),
    ]


def _stores_of(application: Application, service: Service) -> list[str]:
    return [name for name, other in application.services.items() if other.is_store and name in service.document.depends_on]
