"""The route table for the nodes that run the HTTP ingress proxy. It maps host names and paths to backend tasks. No I/O.

A task is a backend while it is running, is not being stopped, and its node is not down. Deployments may not take a host name
and path from the service that claimed it first (`engine.admit.isolation`). If two services have it nevertheless, the older one
wins.
"""

from __future__ import annotations

import logging
from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from stackd.base.errors import StackdError
from stackd.base.ids import NodeId, ServiceId, TaskId
from stackd.engine.state.model import Certificate, CertificateOrder, Cluster, Node, Secret, Service, Task
from stackd.engine.state.routes import ingress_ports, routes_of
from stackd.engine.state.status import NodeStatus, TaskStatus
from stackd.engine.state.store import Changes
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.view import View
from stackd.ingress.acme_challenges import TLS_ALPN_01
from stackd.ingress.desired_state import ChallengeResponse, HostCertificate, IngressRoute, NodeIngress, RouteBackend
from stackd.manager.core.interfaces import OpenBlob
from stackd.manager.ingress.custom_certificates import custom_certificate
from stackd.manager.ingress.key_labels import sealing_label
from stackd.manager.networks.endpoints import host_of, is_down
from stackd.manager.networks.proxy_endpoints import ProxyEndpoints
from stackd.spec.stack import TLS_OFF, Route

log = logging.getLogger(__name__)

ALL = ""
"""Marker meaning that all routes changed, for example because a node joined or left."""

ROUTES_PER_MESSAGE = 500


class _Backend(NamedTuple):
    """The node and address at which a task accepts requests."""

    node_id: NodeId
    address: str


class RouteTable:
    """The cluster's ingress routes, updated incrementally from applied Raft log entries."""

    def __init__(self, view: View, open_blob: OpenBlob) -> None:
        self._view = view
        self._open_blob = open_blob
        self._proxy_endpoints = ProxyEndpoints(view)
        self._hosts: dict[NodeId, tuple[str, bool]] = {}
        self._routes: dict[ServiceId, dict[str, Route]] = {}
        self._owners: dict[str, set[ServiceId]] = {}
        self._keys: defaultdict[str, set[str]] = defaultdict(set)
        """The keys of each host name's ingress routes. A key is the host name followed by the path, such as
        "example.com/api".
        """
        self._backends: dict[ServiceId, dict[TaskId, _Backend]] = {}
        self._is_by_tls = _is_by_tls(view.cluster)
        for status in view.node_statuses.values():
            self._hosts[status.id] = _reachability(status)
        for service in view.services.values():
            self._update_service(service.id)

    def is_ingress_node(self, node_id: NodeId) -> bool:
        """Return True if the node is configured to run the HTTP ingress proxy."""
        return ingress_ports(self._view.nodes.get(node_id)) is not None

    def notice(self, changes: Changes) -> set[str]:
        """Update the HTTP ingress routes from an applied Raft log entry. Return what changed: routes, as host name plus path,
        and host names whose certificate changed.
        """
        changed: set[str] = set()
        services: dict[ServiceId, None] = {}
        tasks: dict[TaskId, None] = {}
        for row in changes.puts:
            match row:
                case Task() | TaskStatus():
                    tasks[row.id] = None
                case Service():
                    services[row.id] = None
                case Certificate() | CertificateOrder() if row.host:
                    changed.add(row.host)
                case Secret():
                    changed |= {
                        route.host for routes in self._routes.values() for route in routes.values() if route.tls == row.name
                    }
                case Node():
                    changed.add(ALL)
                case Cluster() if self._is_by_tls != _is_by_tls(row):
                    self._is_by_tls = _is_by_tls(row)
                    changed.add(ALL)
                case NodeStatus() if self._hosts.get(row.id) != _reachability(row):
                    self._hosts[row.id] = _reachability(row)
                    changed.add(ALL)
                case _:
                    pass
        for table, key in changes.deletes:
            if table == "tasks":
                tasks[TaskId(key)] = None
            elif table == "services":
                services[ServiceId(key)] = None
            elif table in ("certificates", "name_orders"):
                changed.add(key)
        if self._proxy_endpoints.notice(changes) or ALL in changed:
            services |= dict.fromkeys(self._routes)
            changed.add(ALL)
        for service_id in services:
            changed |= self._update_service(service_id)
        for task_id in tasks:
            changed |= self._update_task(task_id)
        return changed

    def messages(self, node_id: NodeId, names: Iterable[str] = (ALL,)) -> Iterator[NodeIngress]:
        """Yield the messages that configure a node's HTTP ingress proxy with the routes and certificates in `names` (by default
        all), split to fit the message size limit.
        """
        ports = ingress_ports(self._view.nodes.get(node_id))
        if ports is None:
            yield NodeIngress(ports=None)
            return
        wanted = set(names)
        complete = ALL in wanted
        keys = sorted(self._owners if complete else wanted)
        attachments = self._proxy_endpoints.of(node_id)
        answers = tuple(
            ChallengeResponse(token=row.token, answer=row.answer, host=row.host if self._is_by_tls else "")
            for row in self._view.name_orders.values()
            if row.token
        )
        for first in range(0, max(len(keys), 1), ROUTES_PER_MESSAGE):
            piece = keys[first : first + ROUTES_PER_MESSAGE]
            hosts = dict.fromkeys(key.partition("/")[0] for key in piece)
            yield NodeIngress(
                ports=ports,
                attachments=attachments,
                complete=complete and first == 0,
                sites=tuple(self._route(key, node_id) for key in piece if "/" in key),
                chains=tuple(self._certificate(host) for host in hosts),
                answers=answers,
                by_tls=self._is_by_tls,
            )

    def owner(self, key: str) -> Service | None:
        """Return the service that receives the requests for `key`, a host name plus path, or None. If several claim it, the
        oldest wins.
        """
        services = (self._view.services.get(id) for id in self._owners.get(key, ()))
        return min(filter(None, services), key=lambda service: (service.created_at, service.id), default=None)

    def _certificate(self, host: str) -> HostCertificate:
        """Return the TLS certificate and key to send to the ingress proxies for a host name. It is empty for a name without
        routes, so that the proxies drop it.
        """
        try:
            return HostCertificate(host=host, pem=self._pem(host) if self._keys[host] else b"")
        except StackdError as error:
            log.error("cannot use certificate: host=%s error=%s", host, error.message)
            return HostCertificate(host=host, pem=b"")

    def _pem(self, host: str) -> bytes:
        """Return a host name's TLS private key and certificate chain (PEM), preferring a user-supplied certificate to an
        automatically issued one. Raises StackdError.
        """
        for key in self._keys[host]:
            owner = self.owner(key)
            if owner is not None and (
                given := custom_certificate(self._view, owner, self._routes[owner.id][key], self._open_blob)
            ):
                return given
        row = self._view.certificates.get(host)
        return self._open_blob(row.sealed_key, sealing_label(host)) + row.chain if row is not None else b""

    def _route(self, key: str, node_id: NodeId) -> IngressRoute:
        owner = self.owner(key)
        if owner is None:
            host, slash, path = key.partition("/")
            return IngressRoute(host=host, path=slash + path)
        route = self._routes[owner.id][key]
        here = bool(self._hosts.get(node_id, ("", False))[0])
        return IngressRoute(
            host=route.host,
            path=route.path,
            service=owner.name,
            port=route.port,
            http2=route.http2,
            secure=route.tls != TLS_OFF,
            servers=tuple(
                RouteBackend(task=task, address=backend.address)
                for task, backend in sorted(self._backends.get(owner.id, {}).items())
                if backend.node_id == node_id or (here and self._hosts.get(backend.node_id, ("", False))[0])
            ),
        )

    def _update_service(self, id: ServiceId) -> set[str]:
        """Refresh one service's HTTP ingress routes from the cluster state, and return the routes (as host name plus path) that
        were added, removed or changed.
        """
        service = self._view.services.get(id)
        routes = routes_of(self._view, service) if service is not None and not service.is_shutting_down else ()
        current = {f"{route.host}{route.path}": route for route in routes}
        before = self._routes.pop(id, {})
        changed = {key for key in before.keys() | current.keys() if before.get(key) != current.get(key)}
        for key in before.keys() - current.keys():
            self._owners[key].discard(id)
            if not self._owners[key]:
                del self._owners[key]
                self._keys[key.partition("/")[0]].discard(key)
        for key in current:
            self._keys[key.partition("/")[0]].add(key)
            self._owners.setdefault(key, set()).add(id)
        if not current:
            self._backends.pop(id, None)
            return changed
        self._routes[id] = current
        for task in self._view.tasks_of_service(id) if not before or not changed else ():
            changed |= self._update_task(task.id)
        return changed

    def _update_task(self, id: TaskId) -> set[str]:
        """Refresh the address at which ingress proxies reach one task, and return the routes (as host name plus path) whose
        backends changed.
        """
        task = self._view.tasks.get(id)
        if task is None:
            found = [service for service, backends in self._backends.items() if id in backends]
            for service in found:
                del self._backends[service][id]
            return {key for service in found for key in self._routes.get(service, ())}
        if task.service_id not in self._routes:
            return set()
        backends = self._backends.setdefault(task.service_id, {})
        backend, before = self._backend(task), backends.pop(id, None)
        if backend is not None:
            backends[id] = backend
        return set(self._routes[task.service_id]) if backend != before else set()

    def _backend(self, task: Task) -> _Backend | None:
        """Return the node and overlay address at which ingress proxies reach a task, or None if the task accepts no requests or
        shares no network with them.
        """
        runs = self._view.status_of(task.id).state is TaskState.RUNNING and task.desired <= TaskState.COMPLETE
        if not runs or self._hosts.get(task.node_id, ("", True))[1]:
            return None
        attachment = next((one for one in task.attachments if self._proxy_endpoints.on(one.network)), None)
        return _Backend(task.node_id, (attachment.v4 or attachment.v6).partition("/")[0]) if attachment is not None else None


def _is_by_tls(cluster: Cluster | None) -> bool:
    return cluster is not None and cluster.acme is not None and cluster.acme.challenge == TLS_ALPN_01


def _reachability(status: NodeStatus) -> tuple[str, bool]:
    """Return the address at which other nodes reach a node's tasks, and whether the node is down."""
    return host_of(status), is_down(status)
