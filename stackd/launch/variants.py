"""Finds the Dockerfile, stage and command for production that lie beside those for development."""

from __future__ import annotations

import json
import posixpath
import re
import shlex
from dataclasses import replace

from stackd.launch.application import Application, Build, Service, words
from stackd.launch.image_contents import Stage, read_stages
from stackd.launch.repository import Repository, joined, relative

DEVELOPMENT = frozenset({"debug", "dev", "development", "local"})
IMAGE = "image"
"""Stands for the command of a service's Dockerfile."""

SHELL_OPERATORS = frozenset({"&&", "||", ";", "|"})

_PRODUCTION_FILES = frozenset({"prod", "production"})
_PRODUCTION_STAGES = _PRODUCTION_FILES | {"final", "release", "runner", "runtime"}
_OTHER_STAGES = DEVELOPMENT | {"ci", "lint", "test", "tests"}
_DEVELOPMENT_SERVER = re.compile(r"\b(runserver|nodemon|flask run|(yarn|npm run|pnpm|next) (start:)?dev)\b|--reload\b")
_PACKAGE_SCRIPT = re.compile(r"\b(npm|yarn|pnpm|bun)(?: run)? ([\w:-]+)")
_NEEDS_SHELL = re.compile(r"[$&|;<>`#]|^\w+=")
_RELOAD = re.compile(r" --reload(?![\w-])")


def production_dockerfile(repository: Repository, build: Build) -> str | None:
    """Return the Dockerfile whose path differs from a build's only in saying production, or in not saying development."""
    own = words(relative(build.dockerfile, build.context))
    if own & _PRODUCTION_FILES:
        return None
    neutral = None
    for path in repository.files_in(""):
        if "dockerfile" not in posixpath.basename(path).lower() or _subject(path) != _subject(build.dockerfile):
            continue
        theirs = words(relative(path, build.context))
        if theirs & DEVELOPMENT or not read_stages(repository.text(path)):
            continue
        if theirs & _PRODUCTION_FILES:
            return path
        if own & DEVELOPMENT:
            neutral = neutral or path
    return neutral


def _subject(path: str) -> set[str]:
    return words(path) - DEVELOPMENT - _PRODUCTION_FILES - {"docker"}


def production_stage(application: Application, service: Service) -> Stage | None:
    """Return the stage for production, if a service runs another that is named for development or starts its server."""
    build = service.build
    assert build is not None
    if words(build.image.name) & _PRODUCTION_STAGES:
        return None
    is_named = bool(words(build.image.name) & DEVELOPMENT)
    if not is_named and not development_server(application, service, service.command):
        return None
    stages = [stage for stage in build.stages if words(stage.name) & _PRODUCTION_STAGES]
    last = build.stages[-1]
    if not is_named and build.image is last:  # an earlier stage may be only its base
        stages = [stage for stage in stages if stage.command not in ("", last.command)]
    if stages:
        return stages[-1]
    if last is build.image or words(last.name) & _OTHER_STAGES or development_server(application, service, last.command):
        return None
    return last


def possible_builds(application: Application, service: Service) -> list[Build]:
    """Return a service's build, and those that will be proposed in its place."""
    if service.build is None:
        return []
    builds = [service.build]
    if path := production_dockerfile(application.repository, service.build):
        builds.append(Build.read(application.repository, service.build.context, path, service.document.build.target))
    if stage := production_stage(application, replace(service, build=builds[-1])):
        builds.append(replace(builds[-1], image=stage))
    return builds


def development_server(application: Application, service: Service, command: str) -> str | None:
    """Return the words that show that a command starts a development server, also through a committed script."""
    text = "\n".join((command, _plain_script(application, service, command)))
    scripts = _package_scripts(application, service)
    called = [scripts.get(name, "") for _, name in _PACKAGE_SCRIPT.findall(text)]
    found = _DEVELOPMENT_SERVER.search("\n".join((text, *called)))
    return found[0] if found else None


def production_command(application: Application, service: Service) -> str | None:
    """Return a command to propose in place of a development server, which may be IMAGE."""
    document = service.document
    own = shlex.join(document.command) or service.image.command
    entrypoint = " ".join(document.entrypoint) or service.image.entrypoint
    is_literal = "$" not in own and not development_server(application, service, entrypoint)
    without_reload = _RELOAD.sub("", own)
    is_one_command = bool(document.command) and SHELL_OPERATORS.isdisjoint(document.command)
    if is_literal and is_one_command and not development_server(application, service, without_reload):
        return without_reload
    if not is_main_program(application, service):
        return None
    if has_own_production_command(application, service):
        return IMAGE
    if not is_literal or any(operator in own for operator in "&;|"):
        return None
    if " -c " not in own and not development_server(application, service, without_reload):
        return without_reload
    return _production_script(application, service, own)


def has_own_production_command(application: Application, service: Service) -> bool:
    """Return True if a service's Dockerfile starts a program, and that is no development server."""
    image = service.image
    if service.build is None or not (image.command or service.is_proxy or (image.entrypoint and image.ports)):
        return False
    if posixpath.basename(image.command) in ("bash", "sh"):
        return False
    return not development_server(application, service, f"{image.entrypoint} {image.command}")


def procfile_command(application: Application, service: Service, process: str) -> str:
    """Return the command of a process in the Procfile of a service's build, or "". A shell runs it if it needs one."""
    if service.build is None:
        return ""
    text = application.repository.text(joined(service.build.context, "Procfile"))
    found = re.search(rf"(?m)^{re.escape(process)}[ \t]*:(.*)", text)
    command = found[1].strip() if found else ""
    return shlex.join(("sh", "-c", command)) if _NEEDS_SHELL.search(command) else command


def is_main_program(application: Application, service: Service) -> bool:
    """Return False for a service that shares its code with another, whose program the Dockerfile probably starts."""
    if service.build is None:
        return False
    users = [
        other for other in application.services.values() if other.build and other.build.dockerfile == service.build.dockerfile
    ]
    return len(users) == 1 or (bool(service.written_ports) and not service.is_worker)


def _production_script(application: Application, service: Service, command: str) -> str | None:
    called = _PACKAGE_SCRIPT.match(command)
    scripts = _package_scripts(application, service)
    is_built = any("build" in name for step in service.image.steps for _, name in _PACKAGE_SCRIPT.findall(step))
    if called is None or ("build" in scripts and not is_built):
        return None
    for name in ("start:prod", "start"):
        candidate = f"{called[1]} run {name}"
        if scripts.get(name) not in (None, scripts.get(called[2])) and not development_server(application, service, candidate):
            return candidate
    return None


def _plain_script(application: Application, service: Service, command: str) -> str:
    """Return the unconditional end of each shell script that a command runs, unless it is unclear which files these are."""
    paths = [path for path in application.scripts_in(service, command) if posixpath.splitext(path)[1] in ("", ".sh")]
    if len(set(map(posixpath.basename, paths))) < len(paths):
        return ""
    texts = (re.sub(r"#.*", "", application.repository.text(path)) for path in paths)
    return "\n".join(re.split(r"\b(?:fi|esac)\b|\n\}", text)[-1] for text in texts)


def _package_scripts(application: Application, service: Service) -> dict[str, str]:
    if service.build is None:
        return {}
    try:
        scripts = json.loads(application.repository.text(joined(service.build.context, "package.json")))["scripts"]
        return {name: str(script) for name, script in scripts.items()}
    except ValueError, LookupError, TypeError, AttributeError, RecursionError:
        return {}
