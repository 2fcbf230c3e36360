"""Asks which Dockerfile, stage and command each service runs in production."""

from __future__ import annotations

import dataclasses
import re
import shlex

from msgspec.structs import replace

from stackd.launch import env_files, variants
from stackd.launch.application import Application, Build, Service
from stackd.launch.findings import Finding, Findings, Tag, bad_answer, service_edit
from stackd.launch.image_contents import read_stages
from stackd.launch.repository import joined, relative
from stackd.launch.variants import IMAGE

KEEP = "keep"
PROCFILE = "procfile"
DEVELOPMENT_MODE = re.compile(r"\w*_ENV=(dev|development|local)$", re.IGNORECASE)


def choose_programs(application: Application, findings: Findings) -> None:
    """Settle what each service runs. This comes first, because its ports and mounts depend on it."""
    services = application.services.values()
    for service in services:
        if service.build and service.document.build.context:
            _choose_build(application, service, findings)
    for service in services:
        _choose_command(application, service, findings)
        if service.laptop_build or service.has_new_command:
            _propose_mode(application, service, findings)


def _choose_build(application: Application, service: Service, findings: Findings) -> None:
    """Replace the build of a service, and that of the others that run its image."""
    original = service.build
    question = _choose_dockerfile(application, service, findings)
    target = service.document.build.target.lower()
    if not choose_stage(application, service, findings) and question and target not in ("", service.image.name):
        question.edits.append(service_edit(service.name, "build.target", Tag.RESET, "that Dockerfile has no such stage"))
    if service.build is original:
        return
    service.laptop_build = original
    for other in application.services.values():
        if other.build == original and not other.document.build.context:
            other.build = service.build
            other.laptop_build = original


def _choose_dockerfile(application: Application, service: Service, findings: Findings) -> Finding | None:
    """Return the question if its answer is another Dockerfile."""
    build = service.build
    assert build is not None
    name = service.name
    likely = variants.production_dockerfile(application.repository, build)
    if likely is None:
        return None
    text = f"{name} is built from {build.dockerfile}, and there is also {likely}. Dockerfile for production, or {KEEP}"
    proposal = KEEP if application.is_deployed else likely
    question = findings.ask_once(build.dockerfile, f"{name}.dockerfile", text, proposal, is_required=proposal != KEEP)
    path = question.answer or proposal  # until there is an answer, the further findings assume the proposal
    question.advice = f"{name} is built from {build.dockerfile}; the other findings assume {likely}, so set `build.dockerfile`"
    if joined(path) in (KEEP, build.dockerfile):
        return None
    if not read_stages(application.repository.text(joined(path))):
        raise bad_answer(question, f"give the path of a committed Dockerfile, such as {likely}, or {KEEP}")
    service.build = Build.read(application.repository, build.context, joined(path), service.document.build.target)
    if question.answer is None:
        return None
    written = relative(path, build.context).replace("$", "$$")
    question.edits.append(service_edit(name, "build.dockerfile", written, "not the one for development"))
    return question


def choose_stage(application: Application, service: Service, findings: Findings) -> bool:
    """Return True if the answer is another stage."""
    build = service.build
    assert build is not None
    stage = variants.production_stage(application, service)
    if stage is None:
        return False
    target: object = stage.name
    title = f"the stage {stage.name}"
    if stage.name.isdecimal():
        target = Tag.RESET
        title = "the last stage"
    edit = service_edit(service.name, "build.target", target, "not the stage for development")
    text = f"build {service.name} from {title}, and not {build.image.name}"
    moves_data = application.is_deployed and stage.workdir != build.image.workdir
    if not findings.propose(f"{service.name}.stage", text, edit, default=not moves_data):
        return False
    service.build = dataclasses.replace(build, image=stage)
    return True


def _choose_command(application: Application, service: Service, findings: Findings) -> None:
    name = service.name
    key = f"{name}.command"
    if sign := variants.development_server(application, service, service.command):
        cause = f"{name} runs a development server ({sign})"
        likely = variants.production_command(application, service) or KEEP
    elif _has_command_for_another_image(service) and variants.has_own_production_command(application, service):
        cause = f"The command of {name} was written for its development image"
        likely = IMAGE
    elif findings.is_answered(key):
        cause = f"{name} may need another command"
        likely = KEEP
    else:
        return
    choices = f"or {KEEP}"
    if variants.has_own_production_command(application, service):
        image = service.image
        choices = f"{IMAGE} for the Dockerfile's ({image.command or image.entrypoint or image.base}), {choices}"
    if offered := _procfile_command(application, service):
        choices = f"{PROCFILE} for the Procfile's ({offered}), {choices}"
    if application.is_deployed:
        likely = KEEP
    question = findings.ask(key, f"{cause}. Command for production, {choices}", likely, is_required=likely != KEEP)
    question.is_risky = bool(sign) and likely == KEEP
    question.advice = f"{cause}; give it another command for production"
    command = question.answer or likely
    if command == PROCFILE:
        if not offered:
            raise bad_answer(question, f"no Procfile has a line for {name}; give a command, {choices}")
        command = offered
        if service.known_ports and "PORT" not in service.variables:
            port = str(service.known_ports[0])
            question.edits.append(service_edit(name, "environment.PORT", port, "a Procfile's command listens there"))
    if command != KEEP:
        _set_command(application, service, question, command)


def _procfile_command(application: Application, service: Service) -> str:
    command = variants.procfile_command(application, service, service.name)
    if not command and variants.is_main_program(application, service):
        command = variants.procfile_command(application, service, "web")
    return "" if variants.development_server(application, service, command) else command


def _has_command_for_another_image(service: Service) -> bool:
    if not (service.build and service.laptop_build and service.document.command):
        return False
    if service.is_proxy:
        return service.image.base != service.laptop_build.image.base
    is_server = bool(service.written_ports) and not service.is_worker
    is_same = " ".join(service.document.command) == service.image.command
    return is_server and not is_same and service.build.dockerfile != service.laptop_build.dockerfile


def _set_command(application: Application, service: Service, question: Finding, command: str) -> None:
    name = service.name
    comment = "not the one for development"
    if command == IMAGE:
        arguments = []
        edits = [service_edit(name, "command", Tag.RESET, "the Dockerfile's command runs")]
    else:
        arguments = split_command(question, command)
        edits = [service_edit(name, "command", command.replace("$", "$$"), comment)]
    entrypoint = service.document.entrypoint
    if entrypoint and (command == IMAGE or variants.development_server(application, service, " ".join(entrypoint))):
        edits.append(service_edit(name, "entrypoint", Tag.RESET, comment))
        entrypoint = ()
    if arguments and not entrypoint and variants.development_server(application, service, service.image.entrypoint):
        edits = [service_edit(name, "entrypoint", edits[0].value, comment), service_edit(name, "command", Tag.RESET, comment)]
        entrypoint = tuple(arguments)
        arguments = []
    service.document = replace(service.document, command=tuple(arguments), entrypoint=entrypoint)
    service.has_new_command = True
    if question.answer is not None:
        question.edits += edits


def split_command(question: Finding, command: str) -> list[str]:
    """Return the words of a question's answer. Raises StackdError `launch.answer.bad` if it needs a shell."""
    try:
        arguments = shlex.split(command)
    except ValueError:
        raise bad_answer(question, "close each quote in the command") from None
    if not variants.SHELL_OPERATORS.isdisjoint(arguments):
        raise bad_answer(question, "run several commands in a shell, as in sh -c 'first && second'")
    return arguments


def _propose_mode(application: Application, service: Service, findings: Findings) -> None:
    """Keep the laptop's variables from putting production's program back into development mode."""
    typed = env_files.own_values(application)
    modes = {
        name: env_files.PRODUCTION
        for name, value in service.variables.items()
        if DEVELOPMENT_MODE.match(f"{name}={value}") and typed.get(name) != value
    }
    if not modes:
        return
    edits = [service_edit(service.name, f"environment.{name}", mode, "not development") for name, mode in modes.items()]
    text = f"set {', '.join(modes)} to production for {service.name}"
    if findings.propose(f"{service.name}.mode", text, *edits, default=not application.is_deployed):
        service.document = replace(service.document, environment=service.document.environment | modes)
