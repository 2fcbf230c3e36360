"""Finds the services behind a route that may run in two versions at once (design/stack-files). Pure.

A wrong match only keeps a service stop-first, so the words are generous.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterable

from stackd.spec.document import ServiceDocument, StackDocument

_STORES = frozenset(
    """
    activemq arangodb artemis beanstalkd cassandra chroma clickhouse cockroach consul couchbase couchdb dragonfly dynamodb
    elasticsearch emqx etcd ferretdb garnet hazelcast influxdb kafka keydb mariadb meilisearch memcached milvus minio mongo
    mongod mongodb mosquitto mssql mysql mysqld nats neo4j nsq opensearch percona pgvector postgis postgres postgresql pulsar
    qdrant rabbitmq redis redpanda rethinkdb scylla solr surrealdb timescaledb typesense valkey varnish vernemq weaviate
    zookeeper
    """.split()  # noqa: SIM905
)
"""Databases, caches and brokers. Two of them would split their clients' state, even without a volume."""

_STORE_NAMES = frozenset({"broker", "cache", "database", "db", "mq", "queue"})
"""The usual names of such a service, for an image that its owner builds."""

_WORKERS = frozenset(
    {"beat", "celery", "celerybeat", "celeryworker", "cron", "crond", "horizon", "queue:work", "rqworker"}
    | {"schedule:work", "scheduler", "sidekiq", "supercronic", "worker", "workers"}
)
"""Workers and schedulers, which may listen for their metrics alone."""


def has_route(service: ServiceDocument) -> bool:
    """Return True if `x-stackd.route` or a proxy's labels give a service a host name."""
    if service.extension.routes or not (service.labels or service.deploy.labels):
        return bool(service.extension.routes)
    from stackd.spec.routing.labels import routing_in  # imported lazily: most services have no labels

    return any(routing_in(labels).routers for labels in (service.deploy.labels, service.labels))


def services_behind(routed: Iterable[str], stack: StackDocument) -> set[str]:
    """Return the names of the services that the `routed` ones depend on, directly or not."""
    found = set[str]()
    left = [stack.services[name] for name in routed]
    while left:
        dependent = left.pop()
        linked = [link.partition(":")[0] for link in dependent.links]
        for service in map(stack.service_for, (*dependent.depends_on, *linked)):
            if service is not None and service.name not in found:
                found.add(service.name)
                left.append(service)
    return found


def is_known_store(service: ServiceDocument) -> bool:
    """Return True if a service's name, image or program is that of a database, a cache or a broker."""
    program = next(iter((*service.entrypoint, *service.command)), "")
    repository = re.sub(r"[:@][^/]*$", "", service.image)
    names = _words(service.name)
    return bool(names & _STORE_NAMES or (names | _words(repository) | _words(posixpath.basename(program))) & _STORES)


def is_known_worker(service: ServiceDocument) -> bool:
    """Return True if a service's name or command is that of a worker or a scheduler."""
    command = " ".join((*service.entrypoint, *service.command))
    arguments = {posixpath.basename(argument) for argument in command.split()}
    return bool((_words(service.name) | arguments) & _WORKERS)


def _words(text: str) -> set[str]:
    return set(re.split(r"[^a-z0-9]+", text.lower()))
