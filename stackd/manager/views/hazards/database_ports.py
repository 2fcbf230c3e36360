"""Finds the ports of databases that would be open to the internet although no file says so. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterator

from stackd.engine.state.nodes.addresses import address_of, is_public, reported_addresses, usable_address
from stackd.engine.state.view import View
from stackd.manager.views.hazards.definitions import DefinedService, Definition, running_definition
from stackd.spec.hazards import Hazard
from stackd.spec.names import scoped
from stackd.spec.stack import EVERY_IPV4, Port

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


def database_port_hazards(view: View, definition: Definition) -> Iterator[Hazard]:
    """Yield a hazard for each port of a database that has no address, if a node has a public one."""
    hazards = list(unaddressed_port_hazards(view, definition))
    if hazards and view.memoized(_has_public_address, {"": ()})[""]:
        yield from hazards


def unaddressed_port_hazards(view: View, definition: Definition) -> Iterator[Hazard]:
    if _lists_its_ports(definition):
        return
    found = [
        (service, port)
        for service in definition.services
        for port in service.task.ports
        if not port.host_ip and _is_database_port(service.task.container.image, port)
    ]
    if not found:
        return
    chosen = _chosen_ports(running_definition(view, definition.stack))
    for service, port in found:
        if (service.name, port.target) not in chosen:
            yield _hazard(definition, service, port)


def _lists_its_ports(definition: Definition) -> bool:
    """Return True if a stack has `x-stackd.public_ports`. Of a stack that 1.6 has loaded, only the closed ports show that."""
    return definition.has_public_ports or any(service.settings.closed_ports for service in definition.services)


def _chosen_ports(running: Definition) -> set[tuple[str, int]]:
    """Return the ports that are open on purpose. A file that stops saying so opens nothing."""
    is_listed = _lists_its_ports(running)
    return {
        (service.name, port.target)
        for service in running.services
        for port in service.task.ports
        if port.host_ip == EVERY_IPV4 or (is_listed and not port.host_ip)
    }


def _is_database_port(image: str, port: Port) -> bool:
    """Return True for any port of an image like `redis`, but only for the usual one of `redis-stack` or `redis-commander`."""
    repository = re.sub(r"(:[^:/]*)?(@.*)?$", "", image, count=1).lower()
    if repository.rpartition("/")[2] in _DATABASES:
        return True
    return any(_DATABASES.get(word) == port.target for word in re.split(r"[^a-z0-9]+", repository))


def _has_public_address(view: View) -> bool:
    for status in view.node_statuses.values():
        addresses = (address_of(status), *(reported_addresses(status.description.features) or ()))
        if any(is_public(address) for address in addresses if usable_address(address)):
            return True
    return False


def _hazard(definition: Definition, service: DefinedService, port: Port) -> Hazard:
    mapping = f"{port.published or ''}:{port.target}"
    if port.protocol != "tcp":
        mapping += f"/{port.protocol}"
    return Hazard(
        code="deploy.port.database",
        subject=f"{port.target}/{port.protocol}",
        message=f"{scoped(definition.stack, service.name)} is a database, and publishes its port {port.target} on all "
        "addresses, including a node's public one",
        choices=(
            f'to reach it only from its node, write `"127.0.0.1:{mapping}"`',
            f'to open it to the internet, write `"{EVERY_IPV4}:{mapping}"`',
        ),
        key=f"services.{service.name}.ports",
    )
