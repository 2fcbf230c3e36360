"""Reads `compose.override.yaml`, which production leaves out, for what the other files don't say."""

from __future__ import annotations

from dataclasses import replace

from msgspec import structs

from stackd.base.errors import StackdError
from stackd.gitops.layout.discovery import override_path
from stackd.launch.application import Application, Service, load_application
from stackd.launch.files import overlay_path
from stackd.launch.findings import NONE, Edit, Findings, bad_answer
from stackd.spec.env.passwords import passwords_in


def review_override(application: Application, findings: Findings) -> None:
    """Record the ports that the file publishes, and ask about its variables unless production has a file in its place."""
    file = application.file
    has_counterpart = any(path != overlay_path(file) for path in file.overrides)
    for service in application.services.values():
        service.laptop_ports = service.written_ports
    for path in (override_path(file.path, ".yml"), override_path(file.path, ".yaml")):
        if path in file.paths or not application.repository.has_file(path):
            continue
        try:
            laptop = load_application(application.repository, replace(file, overrides=(path,)))
        except StackdError:
            continue  # without this evidence, the user is asked for the ports
        for name, service in application.services.items():
            if name not in laptop.services:
                continue
            service.override_ports = laptop.services[name].published_ports
            service.laptop_ports += laptop.services[name].written_ports
            if not (has_counterpart or application.is_deployed):
                _ask_for_variables(application, service, laptop.services[name], path, findings)


def _ask_for_variables(application: Application, service: Service, laptop: Service, path: str, findings: Findings) -> None:
    name = service.name
    written = application.repository.text(path)
    lost = {key: value for key, value in laptop.variables.items() if key not in service.variables and key in written}
    plain = {key: value for key, value in lost.items() if value in written and not passwords_in(key, value)}
    others = sorted(lost.keys() - plain.keys())
    if not service.document.env_file:
        others += [entry.path for entry in laptop.document.env_file]
    if others:
        remedy = f"if production needs that, give it to {name} in {application.file.path}"
        findings.note(f"{name}.dropped", f"{name} gets {', '.join(others)} only from {path}, which is left out; {remedy}")
    if not plain:
        return
    cause = f"{name} gets {','.join(plain)} only from {path}, which is left out"
    question = findings.ask(
        f"{name}.override", f"{cause}. Which does production need too? Names, or {NONE}", NONE, is_required=False
    )
    question.advice = cause
    if question.answer is None or question.answer == NONE:
        return
    for key in question.answer.replace(",", " ").split():
        if key not in plain:
            raise bad_answer(question, f"give any of {','.join(plain)}, or {NONE}")
        question.edits.append(Edit(("services", name, "environment", key), plain[key].replace("$", "$$"), "as on the laptop"))
        service.document = structs.replace(service.document, environment=service.document.environment | {key: plain[key]})
