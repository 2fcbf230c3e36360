"""Proposes a small Compose file for a repository that has only a Dockerfile. The usual analysis then reviews that file."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterable, Mapping

from stackd.base.numbers import whole_number
from stackd.gitops.layout.discovery import StackFile, is_conventional
from stackd.gitops.layout.not_stacks import services_in
from stackd.launch import written_files
from stackd.launch.application import Application, Service, load_application, words
from stackd.launch.findings import NONE, Edit, Finding, Findings, bad_answer, service_edit
from stackd.launch.mounts import check_owner
from stackd.launch.programs import choose_stage
from stackd.launch.repository import Repository, contains, joined, relative
from stackd.launch.yaml_edits import with_edits
from stackd.spec.env.dotenv import VARIABLES_FILE
from stackd.spec.env.interpolate import escaped
from stackd.spec.syntax.ports import LARGEST_PORT

COMPOSE_FILE = "compose.yaml"
HEADER = "# Written by `stackd launch`, and yours to edit. Add further services here, such as a database."
OUTLINE = "services: {web: {build: .}}"
"""The part of that file that is known before its questions."""

_SERVICE = "web"
_DOCKERFILE = re.compile(r"(?!.*\.dockerignore$)(.+\.)?(docker|container)file([.-].+)?", re.IGNORECASE)
_MAX_NAMES = 20


def lone_dockerfiles(repository: Repository) -> list[str]:
    """Return the Dockerfiles of a repository without a Compose file, the likeliest first. Any other repository has none."""
    if any(is_conventional(path) or services_in(repository.read(path) or b"") for path in repository.tree.paths()):
        return []
    return find_dockerfiles(repository)


def find_dockerfiles(repository: Repository) -> list[str]:
    """Return the Dockerfiles outside hidden folders, the likeliest first."""
    paths = [path for path in repository.files_in("") if _DOCKERFILE.fullmatch(posixpath.basename(path))]
    paths = [path for path in paths if not path.startswith(".")]
    return sorted(paths, key=lambda path: (path.count("/"), not words(path) & {"prod", "production"}, len(path)))


def review_dockerfile(repository: Repository, answers: Mapping[str, str]) -> list[Finding]:
    """Return the questions whose answers make the Compose file. Raises StackdError `launch.answer.bad`."""
    findings = Findings(answers)
    dockerfiles = lone_dockerfiles(repository)
    choice = findings.ask("dockerfile", f"Dockerfile for production ({', '.join(dockerfiles[:_MAX_NAMES])})", dockerfiles[0])
    if len(dockerfiles) == 1:
        choice.answer = choice.answer or choice.proposal
    if choice.answer is None:
        return findings.items
    if choice.answer not in dockerfiles:
        raise bad_answer(choice, f"give the path of a committed Dockerfile, such as {dockerfiles[0]}")
    build = _build_of(repository, choice.answer, findings)
    choice.edits.append(service_edit(_SERVICE, "build", build, "each push builds it"))
    outline = repository.with_files({COMPOSE_FILE: compose_text(findings.items).encode()})
    application = load_application(outline, StackFile(COMPOSE_FILE, _SERVICE))
    service = application.services[_SERVICE]
    choose_stage(application, service, Findings(answers))  # the later analysis proposes it
    _ask_for_port(service, findings)
    _ask_what_is_kept(application, service, findings)
    edit = service_edit(_SERVICE, "env_file", VARIABLES_FILE, "keep it out of git; production has its own, encrypted")
    findings.propose(f"{_SERVICE}.variables", "give the program variables, which you are asked for next", edit)
    text = f"nothing else will run; if the program needs a database server, give it the address, or add one to {COMPOSE_FILE}"
    findings.note(f"{_SERVICE}.needs", text)
    return findings.items


def compose_text(findings: Iterable[Finding]) -> str:
    return with_edits(HEADER, COMPOSE_FILE, [edit for finding in findings for edit in finding.edits])


def _build_of(repository: Repository, dockerfile: str, findings: Findings) -> object:
    context = "."
    if folder := posixpath.dirname(dockerfile):
        likely = folder if any(map(written_files.is_code, repository.files_in(folder))) else "."
        question = findings.ask("context", f"Folder from which {dockerfile} copies its files", likely)
        context = posixpath.normpath(question.answer or likely)
        if not repository.files_in(context):
            raise bad_answer(question, f"give a folder of the repository, such as . or {folder}")
    name = relative(dockerfile, context)
    if name == "Dockerfile":
        return escaped(context)
    return {"context": escaped(context), "dockerfile": escaped(name)}


def _ask_for_port(service: Service, findings: Findings) -> None:
    likely = [*map(str, service.image.ports), service.image.variables.get("PORT", "")]
    question = findings.ask(f"{_SERVICE}.port", f"Port on which the program serves HTTP, or {NONE}", likely[0])
    if question.answer is None or question.answer == NONE:
        return
    port = whole_number(question.answer, 1, LARGEST_PORT)
    if not port:
        raise bad_answer(question, f"give the number of a port in the container, or {NONE}")
    question.edits.append(service_edit(_SERVICE, "ports", [f"{port}:{port}"], "on a server, a route replaces it"))


def _ask_what_is_kept(application: Application, service: Service, findings: Findings) -> None:
    assert service.build is not None
    context = service.build.context
    workdir = service.image.workdir

    def in_repository(folder: str) -> str:
        return joined(context, relative(folder, workdir))

    def hides_code(folder: str) -> bool:
        return contains(folder, workdir) or written_files.has_code(application, in_repository(folder))

    databases = written_files.sqlite_files(application, service, context, workdir)
    written = set(written_files.likely_written(application, service, context, workdir)).difference(databases)
    written.update(service.image.volumes, map(posixpath.dirname, databases))
    kept = {folder for folder in written if not hides_code(folder) and "tmp" not in folder.split("/")}
    likely = sorted(folder for folder in kept if not any(contains(outer, folder) for outer in kept - {folder}))
    text = f"Folders in which the program writes what must be kept, such as uploads or SQLite files, or {NONE}"
    question = findings.ask(f"{_SERVICE}.keep", text, ",".join(likely) or NONE)
    if question.answer is None or question.answer == NONE:
        return
    names: set[str] = set()
    for folder in sorted({joined(workdir, path.strip()) for path in question.answer.split(",")}):
        if ":" in folder or " /" in folder or written_files.SQLITE_FILE.fullmatch(folder):
            raise bad_answer(question, f"give folders in the container, separated by commas, or {NONE}")
        if hides_code(folder) and folder not in service.image.volumes:
            raise bad_answer(question, f"a volume at {folder} would hide each new build; give a folder that has only data")
        name = "-".join(re.findall("[a-z0-9]+", folder.lower())) or "data"
        while name in names:
            name += "-2"
        names.add(name)
        question.edits.append(service_edit(_SERVICE, "volumes", [f"{name}:{escaped(folder)}"], "kept through each release"))
        question.edits.append(Edit(("volumes", name), {}, "another name would start empty"))
        check_owner(application, service, folder, in_repository(folder), findings)
