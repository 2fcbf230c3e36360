"""Recognizes the images of databases, and finds two servers on the same directory (design/volumes). Pure."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import NamedTuple

from stackd.engine.state.view import View
from stackd.engine.state.volumes.persistent_volumes import normalize_name
from stackd.manager.views.hazards.definitions import DefinedService, Definition
from stackd.spec.deploy import JOB_MODES
from stackd.spec.hazards import Hazard
from stackd.spec.names import scoped
from stackd.spec.stack import ContainerSpec, Mount, Port, ServiceMode
from stackd.spec.volumes.mount_kinds import LASTING_VOLUMES, MountKind, writes_to
from stackd.spec.volumes.mount_targets import is_database_directory

_USUAL_PORTS = {
    1433: "mssql",
    2379: "etcd",
    3306: "mariadb mysql percona",
    5432: "pgvector postgis postgres postgresql timescaledb",
    5984: "couchdb",
    6379: "dragonfly keydb redis valkey",
    7687: "neo4j",
    8086: "influxdb",
    8123: "clickhouse",
    8529: "arangodb",
    9042: "cassandra scylla",
    9200: "elasticsearch opensearch",
    11211: "memcached",
    26257: "cockroach",
    27017: "mongo mongodb",
    28015: "rethinkdb",
}
_DATABASES = {name: port for port, names in _USUAL_PORTS.items() for name in names.split()}
"""Unlike `tiers.is_known_store`, this leaves out brokers, object stores and HTTP caches, which often serve the public."""

_SERVER_IMAGES = (
    "/azure-sql-edge",
    "/clickhouse-server",
    "/mongodb-community-server",
    "/mongodb-enterprise-server",
    "/mssql/rhel/server",
    "/mssql/server",
    "/timescaledb-ha",
)
"""The endings of the makers' images whose last name isn't the product's."""

_SERVER_PROGRAMS = frozenset(
    {"mariadbd", "mongod", "mysqld", "postgres", "redis-server", "valkey-server", "/opt/mssql/bin/sqlservr"}
)
_STORAGE = LASTING_VOLUMES | {MountKind.DATA_FOLDER}


def is_database_port(image: str, port: Port) -> bool:
    """Return True for any port of an image like `redis`, but only for the usual one of `redis-stack` or `redis-commander`."""
    words = re.split(r"[^a-z0-9]+", _repository(image))
    return _is_database_image(image) or any(_DATABASES.get(word) == port.target for word in words)


class Server(NamedTuple):
    """A database server, with the mount of one directory that it writes its files to."""

    stack: str
    service: DefinedService
    mount: Mount

    @property
    def place(self) -> object:
        """Return what two servers on one directory have in common. Other constraints may mean other nodes."""
        return normalize_name(self.mount.source), self.mount.subpath, self.service.task.placement.constraints


def servers_of(definition: Definition) -> list[Server]:
    return [Server(definition.stack, service, mount) for service in definition.services for mount in _data_directories(service)]


def find_second_servers(view: View, definition: Definition) -> Iterator[Hazard]:
    """Yield a hazard for each directory that two database servers of one stack would open. `neighbours` compares stacks."""
    first_servers: dict[object, Server] = {}
    for server in servers_of(definition):
        first = first_servers.setdefault(server.place, server)
        if server.service.name != first.service.name:
            yield second_server_hazard(first, server)


def _data_directories(service: DefinedService) -> Iterator[Mount]:
    """Yield the mounts that a lasting database server writes its files to, unless they are templates or declared as shared."""
    settings = service.settings
    container = service.task.container
    is_idle = settings.mode is ServiceMode.REPLICATED and not settings.replicas
    if is_idle or settings.mode in JOB_MODES or settings.shares_data or not _runs_server(container):
        return
    for mount in container.mounts:
        if writes_to(mount, _STORAGE) and is_database_directory(container, mount.target) and "{{" not in mount.source:
            yield mount


def _runs_server(container: ContainerSpec) -> bool:
    """Return True if a database's image runs its server, and no tool such as a backup script."""
    if container.entrypoint or not _is_database_image(container.image):
        return False
    return not container.command or container.command[0].startswith("-") or container.command[0] in _SERVER_PROGRAMS


def _is_database_image(image: str) -> bool:
    repository = _repository(image)
    return repository.rpartition("/")[2] in _DATABASES or f"/{repository}".endswith(_SERVER_IMAGES)


def _repository(image: str) -> str:
    return re.sub(r"(:[^:/]*)?(@.*)?$", "", image, count=1).lower()


def second_server_hazard(first: Server, second: Server) -> Hazard:
    names = sorted(scoped(server.stack, server.service.name) for server in (first, second))
    mount = second.mount
    return Hazard(
        code="volume.second_database",
        subject=f"{mount.source} {' '.join(names)}",
        message=f"{' and '.join(names)} are database servers, and would both write to {mount.source}",
        choices=(
            "give one of them another volume",
            "if they never run at the same time, set `x-stackd: {volumes: {shared: true}}`",
        ),
        key=f"services.{second.service.name}.volumes.{mount.target}",
    )
