"""Asks which command runs before each release, and writes the job for it."""

from __future__ import annotations

import re

from stackd.launch import sharing, variants, written_files
from stackd.launch.application import Application, Service
from stackd.launch.files import MIGRATE, no_job_comment, overlay_path
from stackd.launch.findings import NO, NONE, YES, Edit, Findings, bad_answer
from stackd.launch.lifecycle import is_meant_to_finish
from stackd.launch.programs import PROCFILE, split_command
from stackd.spec.compose.depends_on import awaited_to_complete
from stackd.spec.deploy import JOB_MODES, mode_of

_MIGRATES = re.compile(r"(?<!make)migrat|upgrade head|db[: ](prepare|push|upgrade)|flyway|liquibase")
_MIGRATIONS_FOLDER = re.compile(r"(.*?/)?(migrations?|migrate)(?=/)", re.IGNORECASE)
_RUNS_ARGUMENTS = re.compile(r"\$\{?[@*]|\b(tini|dumb-init)( --)?$")
_RETRIES = 4
"""With their delays, enough for the first start of a database. A new health check would restart a deployed one."""


def ask_for_migrations(application: Application, serving: list[Service], findings: Findings) -> None:
    """Ask once for each built program, or else for the likeliest ready-made one, unless the stack has a job that migrates."""
    if _has_migration_job(application):
        return
    awaited = awaited_to_complete(application.loaded.document)
    programs: dict[str, list[Service]] = {}
    for service in (*serving, *(other for other in application.services.values() if other not in serving)):
        if not (service.is_store or service.is_proxy or service.name in awaited):
            programs.setdefault(service.build.dockerfile if service.build else service.document.image, []).append(service)
    built = [users for users in programs.values() if users[0].build]
    candidates = built or list(programs.values())
    likely = [users for users in candidates if any(_stores_of(application, user) for user in users)] or candidates
    if not built:
        likely = likely[:1]  # the others are mostly tools, such as a mail catcher
    for users in programs.values():
        if users in likely or findings.is_answered(f"{users[0].name}.{MIGRATE}"):
            _ask_for_command(application, users, findings)


def _has_migration_job(application: Application) -> bool:
    """Return True if a service that ends is there to migrate. An entrypoint from its image may be shared, and says nothing."""
    awaited = awaited_to_complete(application.loaded.document)
    for name, document in application.loaded.document.services.items():
        command = " ".join((*document.entrypoint, *document.command))
        is_job = name in awaited or mode_of(document) in JOB_MODES
        texts = [name, document.image, command]
        if service := application.services.get(name):
            is_tool = _seems_to_migrate(document.image) and not service.written_ports
            is_job = is_job or is_tool or is_meant_to_finish(service)
            command = command or service.image.command or service.image.entrypoint
            texts += (command, *map(application.repository.text, application.scripts_in(service, command)))
        if is_job and not document.extension.run and any(map(_seems_to_migrate, texts)):
            return True
    return False


def _migrating_script(application: Application, users: list[Service]) -> str:
    """Name the script or command that seems to migrate when a program starts, or return "". It may never get that far."""
    for service in users:
        for path in application.scripts_in(service, service.command):
            if _seems_to_migrate(application.repository.text(path)):
                return path
        if _seems_to_migrate(service.command):
            return f"the command of {service.name}"
    return ""


def _migrations_folder(application: Application, service: Service) -> str:
    """Return the outermost committed folder of a built program that is named for migrations, or ""."""
    if service.build is None:
        return ""
    paths = written_files.without_tests(application, service.build.context)
    folders = {found[0] for path in paths if (found := _MIGRATIONS_FOLDER.match(path))}
    return min(folders, key=lambda folder: (folder.count("/"), folder), default="")


def _seems_to_migrate(text: str) -> bool:
    return bool(_MIGRATES.search(re.sub("#.*", "", text)))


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
    script = _migrating_script(application, users)
    if script:
        text += f" if {script}, which seems to migrate, does so in production"
    folder = "" if script else _migrations_folder(application, service)
    if folder:
        text = f"git has {folder}, and nothing seems to run it. {text}"
    question = findings.ask(key, text, NONE, is_required=False)
    if folder and question.answer == NONE:
        text = f"no release runs the migrations in {folder}; unless {service.name} does so itself, its tables will be missing"
        findings.note(f"{service.name}.unmigrated", text)
    if question.answer is None:
        text = f"this and later releases run no migration without a job; `--answer {key}=COMMAND` adds one"
        if script:
            text = f"{script} seems to migrate; unless it does, {text}"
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
    code = "build" if service.build else "image"
    return [
        Edit(("services", job, "x-stackd", "based_on"), service.name, f"with its {code}, variables and volumes"),
        Edit(("services", job, key), command.replace("$", "$$"), "runs before each release that changes those"),
        restart,
        *(Edit(("services", job, "depends_on", name), {"condition": "service_healthy"}, "it starts first") for name in awaited),
    ]


def _stores_of(application: Application, service: Service) -> list[str]:
    return [name for name, other in application.services.items() if other.is_store and name in service.document.depends_on]
