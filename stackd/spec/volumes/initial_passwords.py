"""Knows the variables from which a database's image takes a password only when it creates its data. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import NamedTuple

from stackd.base.waiting import KEEPS_ITS_PASSWORD
from stackd.spec.stack import ContainerSpec, FileRef
from stackd.spec.volumes.mount_kinds import is_written
from stackd.spec.volumes.mount_targets import holds_database


class _Database(NamedTuple):
    """`signs` matches the name of its image or its directory. `change` sets a password, in the database's own client."""

    name: str
    signs: str
    variables: str
    change: str


_MYSQL_VARIABLES = "(MYSQL|MARIADB)_(ROOT_)?PASSWORD"
_DATABASES = (
    _Database("PostgreSQL", "postgres(ql)?|postgis|pgvector|timescaledb(-ha)?", "POSTGRES(QL)?_PASSWORD", "ALTER ROLE"),
    _Database("MariaDB", "mariadb", _MYSQL_VARIABLES, "ALTER USER"),
    _Database("MySQL", "mysql(-server)?|percona(-server)?", _MYSQL_VARIABLES, "ALTER USER"),
    _Database(
        "MongoDB",
        "mongo(db)?(-(community|enterprise)-server)?",
        "MONGO(DB)?_(INITDB_)?ROOT_PASSWORD",
        "db.changeUserPassword",
    ),
)


class InitialPassword(NamedTuple):
    """A `variable` with its `written` value. For a variable such as `POSTGRES_PASSWORD_FILE`, that is a path."""

    database: _Database
    variable: str
    written: str

    @property
    def name(self) -> str:
        """Return the name that it has whether or not it comes from a file."""
        return self.variable.removesuffix("_FILE")

    def file_in(self, container: ContainerSpec) -> FileRef | None:
        """Return the mounted secret that has the password, if it comes from one."""
        if self.variable == self.name:
            return None
        return next((ref for ref in container.secrets if self.written in (ref.target, f"/run/secrets/{ref.target}")), None)

    def describe_change(self, service: str) -> str:
        reason = f"{self.database.name} reads it only when it creates its data"
        return f"{self.variable} of {service} changes, but a database with data {KEEPS_ITS_PASSWORD}: {reason}"

    @property
    def remedy(self) -> str:
        return f"unless the database already has this password, set it there with `{self.database.change}`, or keep the old one"


def initial_passwords(container: ContainerSpec) -> Iterator[InitialPassword]:
    """Yield the initial passwords of a database server. Its clients often have the same variables, but yield none."""
    names = [container.image.partition("@")[0].rpartition("/")[2].partition(":")[0]]
    names += [part for target in database_mounts(container) for part in target.split("/")]
    database = next((known for known in _DATABASES if any(re.fullmatch(known.signs, name) for name in names)), None)
    if database is None:
        return
    for entry in container.env:
        variable, _, written = entry.partition("=")
        if re.fullmatch(f"{database.variables}(_FILE)?", variable):
            yield InitialPassword(database, variable, written)


def database_mounts(container: ContainerSpec) -> list[str]:
    """Return the paths at which a container writes a database to a mount."""
    return [mount.target for mount in container.mounts if is_written(mount) and holds_database(container, mount.target)]
