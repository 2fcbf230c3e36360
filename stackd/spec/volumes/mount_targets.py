"""The well-known paths in containers that hold logs, caches, uploads or a database (design/volumes). Pure."""

from __future__ import annotations

import posixpath
import re
from pathlib import PurePosixPath

from stackd.spec.stack import ContainerSpec

LOG_AND_CACHE_TARGETS = frozenset(
    {
        "/app/.next/cache",
        "/app/cache",
        "/app/log",
        "/app/logs",
        "/cache",
        "/usr/local/apache2/logs",
        "/usr/local/tomcat/logs",
        "/var/cache/nginx",
        "/var/log/apache2",
        "/var/log/caddy",
        "/var/log/haproxy",
        "/var/log/httpd",
        "/var/log/nginx",
        "/var/log/supervisor",
        "/var/log/traefik",
        "/var/www/html/storage/logs",
    }
)
"""Exact paths, because no word or prefix is safe: Kafka keeps its data in `kafka-logs`, BIND in `/var/cache/bind`, and MySQL
its binary logs in `/var/log/mysql`.
"""

TEMPORARY_TARGETS = ("/run", "/tmp", "/var/run", "/var/tmp")
"""Paths that images declare as volumes only to make them writable."""

UPLOAD_FOLDERS = frozenset({"attachments", "avatars", "media", "mediafiles", "upload", "uploads"})
"""The usual names of the folders in which an application keeps its users' files."""

_GENERATED_FOLDERS = frozenset({".cache", "assets", "cache", "log", "logs", "static", "staticfiles"})

_DATABASE_DIRECTORY = re.compile(
    r"/var/lib/(?:postgresql|pgsql)(?:/\d+)?(?:/data(?:/pgdata)?|/docker|/main)?"
    r"|/var/lib/(?:mysql|mongodb|redis|cassandra|scylla|clickhouse|influxdb[23]?|etcd|kafka/data)"
    r"|/bitnami/(?:postgresql|mysql|mariadb|mongodb|redis|valkey|cassandra|clickhouse|elasticsearch|etcd|kafka)(?:/data)?"
    r"|/usr/share/(?:elasticsearch|opensearch)/data|/var/opt/mssql(?:/data)?"
    r"|/data/db|/opt/couchdb/data|/cockroach/cockroach-data|/etcd-data"
)

_DATABASE_IN_DATA = re.compile(r"(?:.*/)?(?:redis|valkey|keydb|neo4j)(?:[:@][^/]*)?")
"""Matches the databases whose directory is `/data`, which says nothing by itself."""

_DATABASE_FILE = re.compile(r"\.(?:db|sqlite3?|duckdb)$")

_SEPARATORS = re.compile(r"""[\s=:;,?"']""")
"""Matches what surrounds a path in a variable, a URL or a command."""


def is_made_by_each_replica(target: str) -> bool:
    """Return True if a path's name suggests logs, caches or static files. That is too weak a guess for giving up any data."""
    if target in LOG_AND_CACHE_TARGETS or target.startswith(("/var/cache/", "/var/log/")):
        return True
    return PurePosixPath(target).name in _GENERATED_FOLDERS


def is_database_directory(container: ContainerSpec, target: str) -> bool:
    """Return True if `target` is where a well-known database keeps its files, which a second server would corrupt."""
    if target == "/data" and _DATABASE_IN_DATA.fullmatch(container.image):
        return True
    return bool(_DATABASE_DIRECTORY.fullmatch(target)) or f"PGDATA={target}" in container.env


def is_database_file(path: str) -> bool:
    """Return True if a file is named like an embedded database."""
    return bool(_DATABASE_FILE.search(path))


def holds_database(container: ContainerSpec, target: str) -> bool:
    """Return True if a mount at `target` has files of a database: it is one, is part of a database's directory, or contains
    one that the container's variables or command name.
    """
    if is_database_file(target):
        return True
    if any(is_database_directory(container, str(path)) for path in (target, *PurePosixPath(target).parents)):
        return True
    mounted = {target, *(mount.target for mount in container.mounts)}
    for path in _named_databases(container):
        innermost = next((str(folder) for folder in (path, *path.parents) if str(folder) in mounted), None)
        if innermost == target:
            return True
    return False


def paths_in(text: str) -> list[str]:
    """Return the normalized absolute paths in a variable's value, a URL or a word of a command."""
    return [posixpath.normpath("/" + word.lstrip("/")) for word in _SEPARATORS.split(text) if word.startswith("/")]


def _named_databases(container: ContainerSpec) -> list[PurePosixPath]:
    """Return the absolute paths in `PGDATA`, and those of database files such as `sqlite:////data/app.db`."""
    paths = [entry.removeprefix("PGDATA=") for entry in container.env if entry.startswith("PGDATA=")]
    for text in (*container.env, *(container.entrypoint or ()), *(container.command or ())):
        paths.extend(word for word in _SEPARATORS.split(text) if is_database_file(word))
    return [PurePosixPath("/", path.lstrip("/")) for path in paths if path.startswith("/")]
