"""Finds the env files that an application reads, and names production's own version of each."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Sequence

from stackd.gitops.onboarding.plain_variables import structural_variables
from stackd.launch.application import Application, Service
from stackd.launch.implicit_env_files import LAYERS, read_implicitly
from stackd.launch.repository import Repository, joined
from stackd.launch.secret_files import secret_files, secret_variables
from stackd.spec.diagnostics.problems import Problems
from stackd.spec.env import dotenv
from stackd.spec.env.dotenv import VARIABLES_FILE
from stackd.spec.env.encrypted import is_encrypted
from stackd.spec.env.encrypted_variables import ENCRYPTED_SUFFIX
from stackd.spec.env.passwords import is_password_name, passwords_in
from stackd.spec.load_context import FileText
from stackd.spec.nodes import plain

PRODUCTION = "production"
PROFILES = "COMPOSE_PROFILES"
UNSET = ("spec.variable.unset", "spec.variable.required")

_EXPANDED_LINE = re.compile(r"^[ \t]*(?:export[ \t]+)?(\w+)[ \t]*[=:][ \t]*([^'\s].*)", re.MULTILINE)
_BARE_VALUE = re.compile(r"[\w./:@%+,=-]*")
_REFERENCE = re.compile(r"\$\$|\$\{?([A-Za-z_]\w*)")


def own_version(path: str, environment: str) -> str:
    """Return the name of an environment's version of an env file, such as `.env.production` for `.env`."""
    if path == f"{VARIABLES_FILE}.{PRODUCTION}":
        path = VARIABLES_FILE
    if posixpath.basename(path).startswith(VARIABLES_FILE):
        return f"{path}.{environment}"
    return f"{path.removesuffix(VARIABLES_FILE)}.{environment}{VARIABLES_FILE}"


def env_files_of(application: Application) -> list[str]:
    """Return the env files for which production needs its own values, as the Compose file would name them."""
    repository = application.repository
    folder = application.file.folder
    paths = []
    if referenced_names(application) or (application.profiles and _is_known(repository, joined(folder, VARIABLES_FILE))):
        paths.append(VARIABLES_FILE)
    if any(secret.committed is None for secret in secret_files(application)):
        paths.append(VARIABLES_FILE)
    for service in application.services.values():
        entries = service.document.env_file
        paths += (joined(entry.path) for entry in entries if entry.required)
        optional = (*(joined(entry.path) for entry in entries), *read_implicitly(application, service))
        paths += (path for path in optional if _is_known(repository, joined(folder, path)))
    return [path for path in dict.fromkeys(paths) if not _is_settled(repository, joined(folder, path), path)]


def examples_of(repository: Repository, path: str) -> list[str]:
    """Return the committed files that show what belongs in an env file."""
    folder, name = posixpath.split(path)
    names = []
    for word in ("example", "sample", "template", "dist"):
        names += [f"{stem}{separator}{word}" for stem in (name, name.lstrip(".")) for separator in ".-_"]
        names += [f"{word}{name}", f".{word}{name}"]
    if name == VARIABLES_FILE:
        names += [other for other in repository.tree.names_in(folder) if re.match(r"\.?env[.-](example|sample)[.-]", other)]
        names += [f"{layer}.{word}" for layer in LAYERS for word in ("example", "sample")]
    return [joined(folder, other) for other in (name, *names) if repository.has_file(joined(folder, other))]


def referenced_names(application: Application) -> set[str]:
    """Return the variables that the Compose files take from `.env`."""
    names = set()
    for root in application.loaded.sources.roots():
        names.update(_REFERENCE.findall(repr(plain(root, as_written=True))))
    for service in application.services.values():
        passed = service.document.environment | service.document.build.args
        names.update(name for name, value in passed.items() if value is None)
    names.update(secret_variables(application))
    return names - {"", "PWD", "COMPOSE_PROJECT_NAME", "STACKD_ENVIRONMENT"}


def references_in(text: str) -> set[str]:
    """Return the variables that a value of a Compose file refers to."""
    return set(_REFERENCE.findall(text)) - {""}


def listed_files(application: Application, service: Service) -> list[str]:
    """Return a service's `env_file` entries as the Compose file names them, and not as production's versions."""
    originals = {joined(own): path for path, own in application.loaded.env_overrides.items()}
    return [originals.get(joined(entry.path), joined(entry.path)) for entry in service.document.env_file]


def files_read_by(application: Application, service: Service) -> list[str]:
    """Return the env files from which a service gets production's values. The later ones take precedence."""
    implicit = [path for path in read_implicitly(application, service) if path in application.loaded.env_overrides]
    return [*implicit, *listed_files(application, service)]


def unset_names(application: Application) -> set[str]:
    """Return the variables that the Compose files need, and that no env file sets."""
    problems = application.loaded.problems
    return {problem.subject for problem in (*problems.errors(), *problems.warnings()) if problem.code in UNSET}


def readable_names(application: Application) -> set[str]:
    """Return the variables that can't be encrypted, because they set ports, paths, profiles or build arguments."""
    names = {PROFILES}.union(*structural_variables(application.loaded.sources.roots()))
    for service in application.services.values():
        names.update(name for name, value in service.document.build.args.items() if value is None)
    return names


def with_used_names(names: set[str], text: str) -> set[str]:
    """Add the variables from which an env file makes the values of `names`, as in `VITE_TITLE=${TITLE}`."""
    found = set(names)
    for name, written in reversed(_EXPANDED_LINE.findall(text)):
        if name in found:
            found.update(_REFERENCE.findall(written.partition(" #")[0]))
    return found - {""}


def first_draft(application: Application, path: str, local: str) -> str:
    """Return the text from which the user writes production's version of an env file. `local` is the laptop's."""
    repository = application.repository
    examples = examples_of(repository, joined(application.file.folder, path))
    text = local or "".join(map(repository.text, examples[:1]))
    heading = f"# Production's values for {path}. They are committed encrypted, except for those that the diff will show."
    lines = [heading, *text.splitlines()]
    if repository.has_file(joined(application.file.folder, path)):
        lines.insert(1, f"# A variable that you delete here keeps its value from the committed {path}.")
    if path == VARIABLES_FILE:
        missing = referenced_names(application) - values_in(text.encode()).keys()
        needed = unset_names(application) | secret_variables(application) | set(filter(is_password_name, missing))
        lines += [f"{name}=" for name in sorted(missing & needed)]
        lines += [f"# {name}=" for name in sorted(missing - needed)]
        for secret in secret_files(application):
            if secret.variable not in values_in(text.encode()):
                lines.append(f"# The secret {secret.key}, in place of {secret.path!a}. Put several lines in single quotes.")
                lines.append(f"{secret.variable}=")
    return "\n".join(lines) + "\n"


def with_required_values(application: Application, text: str, value: str) -> str:
    """Give `value` to the variables that an env file leaves empty, and without which the Compose files don't load."""
    required = {problem.subject for problem in application.loaded.problems.errors() if problem.code in UNSET}
    required.update(secret_variables(application))
    required.update(secret.variable for secret in secret_files(application) if secret.committed is None)
    for name, present in values_in(text.encode()).items():
        if name in required and not present:
            text = with_value(text, name, value)
    return text


def with_value(text: str, name: str, value: str | None) -> str:
    """Set a variable in the text of an env file, at its place if it has one, since later lines may use it."""
    lines = dotenv.statements(text)
    if value is None:
        return with_any_variable("\n".join(line for other, line in lines if other != name))
    if all(other != name for other, _ in lines):
        return f"{text}\n{name}={value}\n"
    return "\n".join(f"{name}={value}" if other == name else line for other, line in lines)


def quoted(value: str) -> str:
    """Write a value so that Compose reads it as it is."""
    if _BARE_VALUE.fullmatch(value):
        return value
    return '"' + re.sub(r'["\\]', r"\\\g<0>", value).replace("$", "$$").replace("\n", r"\n") + '"'


def with_any_variable(text: str) -> str:
    """Give an empty env file one harmless line, because SOPS has no format for a file without values."""
    if values_in(text.encode()):
        return text
    return f"{PROFILES}=\n"


def values_in(data: bytes) -> dict[str, str]:
    """Return the variables of a plain env file, as far as it can be read."""
    return dotenv.parse(FileText(data, VARIABLES_FILE), {}, Problems(), as_compose=True)


def own_values(application: Application) -> dict[str, str]:
    """Return the variables that the user has given for production, while these aren't encrypted yet."""
    values = {}
    for path in application.own_files:
        values.update(values_in(application.repository.read(path) or b""))
    return values


def with_layers(path: str) -> list[str]:
    """Return an env file, and the others for which its production version stands."""
    folder, name = posixpath.split(path)
    if name != VARIABLES_FILE:
        return [path]
    return [path, *(joined(folder, layer) for layer in LAYERS)]


def merge_layers(texts: Sequence[str]) -> str:
    """Join env files, of which the later ones take precedence. Each variable stays once, since SOPS refuses a repeated key."""
    lines: list[str] = []
    places: dict[str, int] = {}
    for name, line in dotenv.statements("\n".join(texts)):
        used = _REFERENCE.findall(line)
        if name in places and name not in used:  # `A=$A:b` needs the earlier line
            earlier = places[name]
            set_later = {other for other, place in places.items() if place > earlier}
            if set_later.isdisjoint(used):
                lines[earlier] = line  # it takes the earlier place, since the lines between may use it
                continue
            lines[earlier] = ""  # it must follow the variables that it uses
        if name:  # a comment sets nothing
            places[name] = len(lines)
        lines.append(line)
    return "\n".join(lines)


def local_name(application: Application, path: str) -> str:
    """Return the name under which the checkout has an env file, such as `ui/.env.production` for `ui/.env`."""
    untracked = application.repository.untracked
    return next((file for file in with_layers(path) if joined(application.file.folder, file) in untracked), path)


def is_in_checkout(repository: Repository, path: str) -> bool:
    """Return True if the checkout has values for an env file that git lacks."""
    return any(file in repository.untracked for file in with_layers(path))


def _is_known(repository: Repository, path: str) -> bool:
    return is_in_checkout(repository, path) or bool(examples_of(repository, path))


def _is_settled(repository: Repository, path: str, written: str) -> bool:
    """Return True for a file that is already committed encrypted, or is committed and has nothing to hide."""
    data = repository.read(path)
    if repository.has_file(path + ENCRYPTED_SUFFIX) or (data and is_encrypted(data)):
        return True
    if data is None or written == VARIABLES_FILE or is_in_checkout(repository, path):
        return False
    return not any(passwords_in(name, value) for name, value in values_in(data).items())
