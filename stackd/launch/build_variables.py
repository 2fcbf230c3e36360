"""Gives production's public values to a build that finds an env file in its context on a laptop."""

from __future__ import annotations

import re
from collections.abc import Mapping

from stackd.launch import env_files
from stackd.launch.application import Application, Service
from stackd.launch.findings import NONE, Edit, Findings, bad_answer, service_edit
from stackd.launch.repository import contains, joined, relative
from stackd.spec.document import BuildDocument
from stackd.spec.env.dotenv import VARIABLES_FILE
from stackd.spec.env.encrypted_variables import ENCRYPTED_SUFFIX

FOR_BROWSERS = ("GATSBY_", "NEXT_PUBLIC_", "PUBLIC_", "REACT_APP_", "VITE_", "VUE_APP_")
"""The prefixes of the variables that bundlers put into the files for browsers."""

_BUNDLES = re.compile(r"\b(npm|yarn|pnpm|bun|vite|next)( run)? build\b|\.env\b")
_ENV_FILE_KEY = f".build:{VARIABLES_FILE}"


def supply_build(application: Application, service: Service, written: str, own: str, findings: Findings) -> None:
    """Settle what a build gets for the env file `written`. `own` is the path of production's version, while that is plain."""
    build = service.build
    assert build is not None
    repository = application.repository
    path = joined(application.file.folder, written)
    is_required = not repository.has_file(path) and relative(path, build.context) in service.image.inputs
    files = [path, *(file for file in env_files.with_layers(path) if file in repository.untracked)]
    is_sent = any(contains(build.context, file) and not build.ignores(repository, file) for file in files)
    may_read = bool(service.image.steps) and is_sent
    if not (is_required or may_read) or service.document.build == BuildDocument():
        return
    values = env_files.values_in(repository.read(own) or b"")
    if written == VARIABLES_FILE:
        _propose_env_file(application, service, values, findings, is_required=is_required)
    else:
        _propose_arguments(application, service, written, values, findings)
        if is_required:
            text = f"{build.dockerfile} copies {path}, which git doesn't have. Append `*` to that name in its COPY."
            findings.obstruct(f"{service.name}.copy:{written}", text)


def has_bundler(application: Application, service: Service) -> bool:
    """Return True if a service's build probably makes files for browsers."""
    if service.build is None:
        return False
    has_package = application.repository.has_file(joined(service.build.context, "package.json"))
    return has_package or any(map(_BUNDLES.search, service.image.steps))


def names_given_to_builds(answers: Mapping[str, str]) -> set[str]:
    """Return the variables that the user has listed as the ones that stay unencrypted for a build."""
    return {name for key, answer in answers.items() if key.endswith(_ENV_FILE_KEY) for name in _listed_in(answer)}


def _listed_in(answer: str) -> list[str]:
    return [variable.strip() for variable in answer.split(",")]


def _public_values(application: Application, service: Service, written: str, values: dict[str, str]) -> dict[str, str]:
    """Return the values that a bundler would give to browsers, and that the build doesn't get yet."""
    if not any(map(_BUNDLES.search, service.image.steps)):
        return {}
    committed = env_files.values_in(application.repository.read(joined(application.file.folder, written)) or b"")
    changed = sorted(values.items() - committed.items())
    return {key: value for key, value in changed if key.startswith(FOR_BROWSERS) and key not in service.document.build.args}


def _propose_env_file(
    application: Application, service: Service, values: dict[str, str], findings: Findings, *, is_required: bool
) -> None:
    """Propose `build_env_file`, and the variables that stay readable for it."""
    assert service.build is not None
    name = service.name
    key = name + _ENV_FILE_KEY
    place = relative(joined(application.file.folder, VARIABLES_FILE), service.build.context)
    edit = service_edit(name, "x-stackd.build_env_file", place, "the build gets the variables that aren't encrypted")
    if not values:  # they are already encrypted, or the user encrypts them by hand
        if not service.document.extension.build_env_file:
            text = f"give the build of {name} a {place} with the variables that `secret encrypt --plain` has left readable"
            is_read = is_required or any(map(_BUNDLES.search, service.image.steps))
            findings.propose(key, text, edit, default=is_read and not application.is_deployed)
        return
    text = f"the variables that the build of {name} reads from {place}, which stay unencrypted"
    public = _public_values(application, service, VARIABLES_FILE, values)
    choice = findings.propose_value(key, text, ",".join(public) or NONE)
    if choice.answer and choice.answer != NONE:
        choice.readable = _listed_in(choice.answer)
    if not values.keys() >= set(choice.readable):
        raise bad_answer(choice, f"give names of production's variables, separated by commas, or {NONE}")
    if choice.readable or is_required:
        choice.edits.append(edit)
    for variable in sorted(_declared_names(service).intersection(choice.readable)):  # an ARG's default would beat the file
        choice.edits.append(_argument(service, variable, f"${{{variable}}}"))


def _propose_arguments(
    application: Application, service: Service, written: str, values: dict[str, str], findings: Findings
) -> None:
    """Pass the values of any other env file as arguments, since `build_env_file` has only the stack's variables."""
    assert service.build is not None
    name = service.name
    public = _public_values(application, service, written, values)
    if missing := ", ".join(f"`ARG {key}`" for key in public if key not in _declared_names(service)):
        local = env_files.local_name(application, written)
        remedy = f"Add {missing} to {service.build.dockerfile}, before it builds."
        findings.obstruct(f"{name}.build:{written}", f"The build of {name} won't have production's {local}. {remedy}")
    elif public and _may_add_variables(application):
        _propose_moving(application, service, written, public, findings)
    elif public:
        edits = [_argument(service, key, value.replace("$", "$$")) for key, value in public.items()]
        text = f"pass {', '.join(public)} to the build of {name}, unencrypted. To change them later, edit `build.args`"
        findings.propose(f"{name}.arguments", text, *edits)


def _may_add_variables(application: Application) -> bool:
    """Return True if a launch is about to write the stack's variables. It never replaces an encrypted file."""
    names = (VARIABLES_FILE, application.loaded.around.named_environment.variables_file)
    encrypted = (joined(application.file.folder, name + ENCRYPTED_SUFFIX) for name in names)
    return bool(application.own_files) and not any(map(application.repository.has_file, encrypted))


def _propose_moving(
    application: Application, service: Service, written: str, public: dict[str, str], findings: Findings
) -> None:
    """Move values to the stack's variables, which both arguments and programs can use."""
    text = f"pass {', '.join(public)} to the build of {service.name}, and keep them unencrypted with the stack's variables"
    if not findings.propose(f"{service.name}.arguments", text):
        return
    choice = findings.items[-1]
    taken: dict[str, str | None] = {name: env_files.quoted(value) for name, value in application.loaded.environment.own.items()}
    taken |= {
        name: value for other in findings.items for (path, name), value in other.variables.items() if path == VARIABLES_FILE
    }
    for argument, value in public.items():
        name = argument
        if taken.get(name) not in (None, env_files.quoted(value)):
            name += "_" + re.sub(r"\W", "_", service.name.upper())
        choice.variables[VARIABLES_FILE, name] = env_files.quoted(value)
        choice.variables[written, argument] = None
        choice.edits.append(_argument(service, argument, f"${{{name}}}"))
        for reader in application.services.values():
            is_set = application.loaded.sources.scalar(f"{reader.document.path}.environment.{argument}")
            has_had_it = reader is service or reader.document.environment.get(argument) == value
            if has_had_it and not (is_set or reader.is_proxy):
                choice.edits.append(service_edit(reader.name, f"environment.{argument}", f"${{{name}}}", "as in the build"))


def _argument(service: Service, variable: str, value: str) -> Edit:
    return service_edit(service.name, f"build.args.{variable}", value, "the build puts it into public files")


def _declared_names(service: Service) -> set[str]:
    assert service.build is not None
    return {key for stage in service.build.stages for key in stage.variables}
