"""Finds each place that has an account's password, and where its text is written: in a Compose file, or in an env file."""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import NamedTuple
from urllib.parse import quote

from stackd.launch import env_files, written_files
from stackd.launch.accounts import Account, is_admin_password, is_for_other_system, names_a_server
from stackd.launch.application import Application, Service, words
from stackd.launch.repository import joined
from stackd.spec.env import dotenv
from stackd.spec.env.dotenv import VARIABLES_FILE
from stackd.spec.env.passwords import is_password_name

NEW = "\0"
"""Stands for the new password in a text."""

_REFERENCE = r"(?<!\$)\$(?:\{(?P<braced>\w+)(?::?[-?][^{}]*)?\}|(?P<bare>[A-Za-z_]\w*))"
_IN_URL = r"(?P<before>(?:://|^)[^\s:/@]*:|\}:)(?:PASSWORD)(?=@)"
_IN_OPTION = r"""(?P<before>(?:(?i:password|pwd|requirepass|--pass)[ =]| -p ?| -[aP] )["']?)(?:PASSWORD)(?![^\s"';&])"""
_IN_LOGIN = r"""(?P<before> (?:-[a-zA-Z]*u ?|--user[ =])[^\s:]+:)(?:PASSWORD)(?![^\s"';&])"""
_ASSIGNED = r"""(?i:password|passwd|pwd|identified by)["']?\s*(?:=>|[:= ])\s*["']?PASSWORD(?![^\s"',;])"""
_READS_VARIABLE = re.compile(r"env|config\(|\$", re.IGNORECASE)


class Untraceable(Exception):
    """A password may be used at a place that can't be rewritten. The argument says where."""


class Variable(NamedTuple):
    """A variable of production's version of the env file `path`."""

    path: str
    name: str


@dataclass(slots=True)
class Uses:
    """The texts that take the place of those with an old password. Each has NEW in it."""

    variables: dict[Variable, str] = field(default_factory=dict)
    keys: dict[tuple[str, ...], str | list[str]] = field(default_factory=dict)
    """Values for the overlay, by service and key."""
    names: set[str] = field(default_factory=set)
    """The variables of services that get the new password."""
    services: set[str] = field(default_factory=set)


def find_uses(application: Application, account: Account) -> Uses:
    """Return all that must change with an account's password. Raises Untraceable."""
    uses = Uses()
    tracer = _Tracer(application, account, uses)
    for service in application.services.values():
        for name, value in service.document.environment.items():
            if _is_use(account, service, name, value or ""):
                tracer.trace_variable(service, name)
        tracer.trace_commands(service)
    for path, values in tracer.files.items():
        for name, value in values.items():  # a program may read these although no key of the Compose file names them
            if name not in uses.names and _is_use(account, None, name, value):
                tracer.trace_file(Variable(path, name))
                uses.services.update(tracer.readers_of(path))
    if account.secret:
        uses.variables[Variable(VARIABLES_FILE, account.secret.variable)] = NEW
        for name, service in application.services.items():
            if any(secret.value.source == account.secret.key for secret in service.document.secrets):
                uses.services.add(name)
    if account.password and (account.family or not account.service.build):
        _check_committed_files(application, account)
    return uses


def _is_use(account: Account, service: Service | None, name: str, value: str) -> bool:
    """Return True if a variable has an account's password. Raises Untraceable if its name leaves that open."""
    family = account.family
    if family is None and name == account.name:
        return value == account.password
    if not is_password_name(name) and name != "PGPASSWORD":
        return _names_host(account, value) and _with_new(account, value) != value
    if family is None:
        return bool(value) and value == account.password and _logs_in_as_admin(account, service, name)
    if value != account.password or is_admin_password(name):
        return False
    if service is account.service and not value:
        return name == account.name
    if not words(name).isdisjoint(family.names) and re.search("pass|pw", name, re.IGNORECASE):
        return True
    if not value or is_for_other_system(name) or names_a_server(name):
        return False
    stem = name.rpartition("_")[0]
    variables = service.document.environment if service else {}
    if any(other.startswith(stem) and host in account.hosts for other, host in variables.items()):
        return True
    raise Untraceable(f"{name} has the same value, and may be another login")


def _logs_in_as_admin(account: Account, service: Service | None, name: str) -> bool:
    """Return True if a variable is named after an admin's service, or like another variable that has its address."""
    if service is account.service or is_for_other_system(name) or names_a_server(name):
        return False
    names = {host.lower() for host in account.hosts}
    if not account.service.build:
        names |= words(account.service.image.base)
    stem = name.partition("_")[0]
    variables = service.document.environment if service else {}
    siblings = (value for other, value in variables.items() if value and other.startswith(f"{stem}_"))
    return stem.lower() in names or any(_names_host(account, value) for value in siblings)


def _names_host(account: Account, text: str) -> bool:
    hosts = "|".join(map(re.escape, account.hosts))
    return bool(re.search(rf"(?:[@(=]|(?<![^\s])(?=\S+(?:\s|$))|(?<!:)//|://(?![^\s/]*@))(?:{hosts})(?![\w.-])", text))


def _with_new(account: Account, text: str) -> str:
    """Replace the password where the text's form shows that it is one. The user and the database often have the same name."""
    old = "|".join(map(re.escape, {account.password, quote(account.password, safe="")}))
    forms = (_IN_URL, _IN_OPTION, _IN_LOGIN) if account.password else (_IN_URL,)
    for form in forms:
        text = re.sub(form.replace("PASSWORD", old), rf"\g<before>{NEW}", text)
    return text


class _Tracer:
    """Follows a value through its references to the text that has the password."""

    def __init__(self, application: Application, account: Account, uses: Uses) -> None:
        self._application = application
        self._account = account
        self._uses = uses
        self._texts = {path: _text_of(application, path) for path in _env_files(application)}
        self.files = {path: env_files.values_in(text.encode()) for path, text in self._texts.items()}

    def readers_of(self, path: str) -> Iterator[str]:
        for name, service in self._application.services.items():
            if path in env_files.files_read_by(self._application, service):
                yield name

    def trace_variable(self, service: Service, name: str) -> None:
        self._uses.names.add(name)
        self._uses.services.add(service.name)
        node = self._application.loaded.sources.scalar(f"{service.document.path}.environment.{name}")
        paths = [path for path in env_files.files_read_by(self._application, service) if name in self.files.get(path, ())]
        if node is None and paths:
            self.trace_file(Variable(paths[-1], name))
        elif node is None or node.value is None or node.written == name:  # it passes the stack's variable on
            self.trace_file(Variable(VARIABLES_FILE, name))
        else:
            written = node.written.removeprefix(f"{name}=")
            text = self._rewrite(written, service.document.environment[name] or "", f"{name} of {service.name}")
            if text != written:
                self._uses.keys[service.name, "environment", name] = text

    def trace_file(self, variable: Variable) -> None:
        self._uses.names.add(variable.name)
        line = dict(dotenv.statements(self._texts.get(variable.path, ""))).get(variable.name, "")
        value = self.files.get(variable.path, {}).get(variable.name, "")
        written = line.partition("=")[2].strip()
        if "$" not in written or written.startswith("'"):
            is_whole = value in ("", self._account.password)
            text = NEW if is_whole else _with_new(self._account, value)
            self._uses.variables[variable] = env_files.quoted(text.replace(NEW, "NEW.PASSWORD")).replace("NEW.PASSWORD", NEW)
            return
        text = self._rewrite(written, value, variable.name, variable)
        if text != written:
            self._uses.variables[variable] = text

    def trace_commands(self, service: Service) -> None:
        document = service.document
        test = document.healthcheck.test if document.healthcheck else ()
        for key, command in (("command", document.command), ("entrypoint", document.entrypoint), ("healthcheck.test", test)):
            text = " ".join(command)
            is_for_account = service is self._account.service or _names_host(self._account, text)
            if not (self._account.password and is_for_account) or _with_new(self._account, text) == text:
                continue
            self._uses.services.add(service.name)
            self._trace_command(service, key, len(command), text)

    def _trace_command(self, service: Service, key: str, length: int, value: str) -> None:
        sources = self._application.loaded.sources
        path = f"{service.document.path}.{key}"
        place = f"the {key} of {service.name}"
        whole = sources.scalar(path)
        nodes = [whole] if whole else [sources.scalar(f"{path}.{index}") for index in range(length)]
        parts = [node.written for node in nodes if node]
        if len(parts) != len(nodes):
            raise Untraceable(f"{place} has it too")
        written = " ".join(parts)  # an option and its value may be two items
        text = self._rewrite(written, value, place)
        if text == written:
            return
        if key == "command" and service.has_new_command:
            raise Untraceable(f"{place} has it too")
        pieces = iter(text.split(" "))
        items = [" ".join(next(pieces, "") for _ in part.split(" ")) for part in parts]
        self._uses.keys[service.name, *key.split(".")] = items[0] if whole else items

    def _rewrite(self, written: str, value: str, place: str, origin: Variable | None = None) -> str:
        """Return a text with NEW for the password that it spells out, and trace the references that bring it."""
        account = self._account
        references = list(re.finditer(_REFERENCE, written))
        if not references and value == account.password:
            return NEW
        is_traced = False
        for reference in references:
            name = reference["braced"] or reference["bare"]
            path = origin.path if origin and name in self.files[origin.path] else VARIABLES_FILE
            variable = Variable(path, name)
            given = self.files.get(path, {}).get(name, "")
            default = reference[0].partition("-")[2].removesuffix("}") if re.match(r"\$\{\w+:?-", reference[0]) else ""
            brought = given or default
            marked = written[: reference.start()] + account.password + written[reference.end() :]
            is_whole = written.strip('"') == reference[0]
            stands_for_it = is_whole or _with_new(account, marked).count(NEW) > _with_new(account, written).count(NEW)
            if variable == origin:
                continue
            if brought == account.password and stands_for_it:
                self._uses.names.add(name)
                self._uses.variables[variable] = NEW
            elif given and _with_new(account, given) != given:
                self.trace_file(variable)
            elif _with_new(account, brought) != brought:
                self._uses.variables[variable] = _with_new(account, brought)
            else:
                continue
            is_traced = True
        text = written if is_traced else _with_new(account, written)
        if not is_traced and text == written:
            raise Untraceable(f"{place} has it in a form that can't be rewritten")
        return text


def _env_files(application: Application) -> list[str]:
    paths = [VARIABLES_FILE, *application.loaded.env_overrides]
    paths += (path for service in application.services.values() for path in env_files.files_read_by(application, service))
    return list(dict.fromkeys(paths))


def _text_of(application: Application, path: str) -> str:
    """Return an env file as production reads it: its own version on top of the committed one."""
    names = (path, application.loaded.env_overrides.get(path))
    return "\n".join(application.repository.text(joined(application.file.folder, name)) for name in names if name)


def _check_committed_files(application: Application, account: Account) -> None:
    """Raise Untraceable if a program's own files spell out the password, other than as the default of a variable."""
    assigned = re.compile(_ASSIGNED.replace("PASSWORD", re.escape(account.password)))
    for path in written_files.program_files(application):
        text = application.repository.text(path)
        if account.password not in text or words(text).isdisjoint(map(str.lower, account.hosts)):
            continue
        for line in text.splitlines():
            if _READS_VARIABLE.search(line) or line.lstrip().startswith(("#", "//")):
                continue
            if assigned.search(line) or (_names_host(account, line) and _with_new(account, line) != line):
                raise Untraceable(f"{path} has it too")
