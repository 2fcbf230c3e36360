"""Finds the logins that a stack creates at its first start: those of its own databases, and of its admins."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from stackd.launch.application import Application, Service, words
from stackd.launch.secret_files import SecretFile, secret_files


@dataclass(frozen=True, slots=True)
class Family:
    """A kind of server. `names` are the words for it in images and variables, and `variables` set its first passwords."""

    names: frozenset[str]
    variables: re.Pattern[str]
    may_be_open: bool = False
    """It also runs without a password, so an empty one is a choice."""


def _family(names: str, variables: str, *, may_be_open: bool = False) -> Family:
    return Family(frozenset(names.split()), re.compile(variables), may_be_open)


_DATABASE = "db database sql datasource jdbc "
_REDIS = _family("redis valkey cache", "(REDIS|VALKEY)_PASSWORD", may_be_open=True)
_FAMILIES = (
    _family(_DATABASE + "postgres postgresql postgis pgvector timescaledb pg pgpassword", "POSTGRES(QL(_POSTGRES)?)?_PASSWORD"),
    _family(_DATABASE + "mysql mariadb percona", "(MYSQL|MARIADB)_(ROOT_)?PASSWORD"),
    _family(_DATABASE + "mongo mongodb", "MONGO_INITDB_ROOT_PASSWORD|MONGODB_(ROOT_)?PASSWORD", may_be_open=True),
    _family(_DATABASE + "mssql sa", "(MSSQL_)?SA_PASSWORD"),
    _family("rabbitmq rabbit amqp broker", "RABBITMQ_DEFAULT_PASS", may_be_open=True),
    _REDIS,
)
_SERVER_WORDS = frozenset().union(*(family.names for family in _FAMILIES))
_OTHER_SYSTEMS = frozenset({"api", "aws", "bind", "email", "ftp", "imap", "ldap", "mail", "mailer", "oauth", "s3", "smtp"})

_ADMIN = re.compile(r"(?P<stem>\w*(ADMIN|SUPER_?USER))(_USER|_DEFAULT|_INITIAL)?_?PASS(WORD)?", re.IGNORECASE)
_WITHOUT_PASSWORD = re.compile(r"POSTGRES_HOST_AUTH_METHOD=trust|\w*(ALLOW_EMPTY|RANDOM)_\w*PASSWORD=(?!no$|false$).+")
_REQUIRED_PASSWORD = re.compile(r"""--requirepass[ =]["']?([^\s"'$]+)""")


@dataclass(frozen=True, slots=True)
class Account:
    """A login that `service` creates with the password in its variable `name`, or in `secret`. An admin has no `family`."""

    service: Service
    name: str
    password: str
    family: Family | None = None
    secret: SecretFile | None = None

    def __repr__(self) -> str:
        return f"Account({self.name} of {self.service.name})"

    @property
    def hosts(self) -> set[str]:
        """Return the names under which other services reach it."""
        document = self.service.document
        aliases = (alias for network in document.networks.values() if network for alias in network.aliases)
        return {document.name, document.container_name, document.hostname, *aliases} - {""}


def find_accounts(application: Application) -> Iterator[Account]:
    for service in application.services.values():
        if service.is_store:
            yield from _database_accounts(application, service)
        else:
            yield from _admin_accounts(service)


def is_spare_root(account: Account, accounts: Iterable[Account]) -> bool:
    """Return True for a database's superuser, if the programs have an account of their own."""
    others = (other for other in accounts if other.service is account.service and "ROOT" not in other.name)
    return "ROOT" in account.name and any(others)


def is_for_other_system(name: str) -> bool:
    """Return True if a variable's name says that it is a key, or the password of a mail server or the like."""
    return not re.search("pass|pw", name, re.IGNORECASE) or not words(name).isdisjoint(_OTHER_SYSTEMS)


def names_a_server(name: str) -> bool:
    return not words(name).isdisjoint(_SERVER_WORDS)


def is_admin_password(name: str) -> bool:
    return bool(_ADMIN.fullmatch(name)) and not is_for_other_system(name) and not names_a_server(name)


def _database_accounts(application: Application, service: Service) -> Iterator[Account]:
    """Yield a server's own accounts. An env file may also bring it the variables of other servers."""
    variables = {name: value or "" for name, value in service.document.environment.items()}
    is_open = any(_WITHOUT_PASSWORD.fullmatch(f"{name}={value}") for name, value in variables.items())
    secrets = {f"/run/secrets/{secret.key}": secret for secret in secret_files(application)}
    image = words(service.image.base)
    for family in _FAMILIES:
        for name, value in variables.items():
            is_written = application.loaded.sources.scalar(f"{service.document.path}.environment.{name}") is not None
            if not (is_written or image & family.names) or not family.variables.fullmatch(name.removesuffix("_FILE")):
                continue
            if not name.endswith("_FILE"):
                if value or not (is_open or family.may_be_open):
                    yield Account(service, name, value, family)
            elif secret := secrets.get(value):
                password = application.loaded.environment.own.get(secret.variable) or secret.committed or ""
                yield Account(service, name, password.strip(), family, secret)
    if required := _REQUIRED_PASSWORD.search(" ".join(service.document.command)):
        yield Account(service, "REDIS_PASSWORD", required[1], _REDIS)


def _admin_accounts(service: Service) -> Iterator[Account]:
    variables = service.document.environment
    for name, value in variables.items():
        found = _ADMIN.fullmatch(name)
        if found is None or not is_admin_password(name):
            continue
        users = [variables[other] for other in variables if re.fullmatch(f"{found['stem']}(_(USER)?_?(NAME)?|_EMAIL)?", other)]
        is_switched_off = bool(users) and not any(users)
        if value or not is_switched_off:
            yield Account(service, name, value or "")
