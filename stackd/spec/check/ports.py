"""Checks published ports for conflicts between services, and between old and new tasks during an update."""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from stackd.spec.deploy import mode_of, settings_of
from stackd.spec.diagnostics.path_problems import PathProblems
from stackd.spec.document import Located, PortDocument, ServiceDocument
from stackd.spec.stack import EVERY_IPV4, EndpointMode, PublishMode, ServiceMode, UpdateConfig, UpdateOrder


def check_ports(services: Iterable[ServiceDocument], problems: PathProblems) -> None:
    checker = _Checker(problems)
    publishing = [service for service in services if service.ports]
    for service in sorted(publishing, key=lambda service: problems.place(service.path)):
        checker.check_duplicates(service)
        checker.check_endpoint_mode(service)
        checker.check_order(service)
        checker.check_listeners(service)


class _Checker:
    def __init__(self, problems: PathProblems) -> None:
        self._problems = problems
        self._taken: dict[tuple[int, str, str], _Listeners] = {}

    def check_duplicates(self, service: ServiceDocument) -> None:
        """Report ports that are published twice.

        Different services may publish the same host-mode port; their tasks then run on different nodes (semantics 27).
        """
        for located in service.ports:
            port = located.value
            if not port.published:
                continue
            earlier = self._earlier(service, port)
            if earlier is not None:
                self._duplicate(service, located, earlier)
            for address in {_ANY_ADDRESS, _family(port), port.host_ip}:
                self._taken.setdefault((port.published, _protocol(port), address), _Listeners()).add(service, located)

    def _earlier(self, service: ServiceDocument, port: PortDocument) -> _Listener | None:
        """Return a published port seen earlier in the stack that conflicts with `port`. A port on all addresses conflicts with
        every address, and one on 0.0.0.0 with every IPv4 address.
        """
        for address in _overlapping(port):
            listeners = self._taken.get((port.published, _protocol(port), address))
            found = listeners.find_conflict(service, port) if listeners else None
            if found is not None:
                return found
        return None

    def _duplicate(self, service: ServiceDocument, located: Located[PortDocument], earlier: _Listener) -> None:
        port = located.value
        owner = "this service" if earlier.service is service else f'the service "{earlier.service.name}"'
        line = f" on line {self._problems.line(earlier.port)}"
        message = f"{located.path}: port {port.published}/{_protocol(port)} is already published by {owner}{line}"
        self._problems.error_at("spec.port.duplicate", message, located, "publish a different port")

    def check_endpoint_mode(self, service: ServiceDocument) -> None:
        """Reject ingress-mode ports with `endpoint_mode: dnsrr`, which has no virtual IP to route them to (semantics 27)."""
        if service.deploy.endpoint_mode.lower() != EndpointMode.DNSRR:
            return
        for located in service.ports:
            if _is_ingress(located.value):
                message = f"{located.path}: cannot publish a port in ingress mode with endpoint_mode: dnsrr"
                self._problems.error_at(
                    "spec.port.dnsrr", message, located, "publish the port with mode: host, or use endpoint_mode: vip"
                )
                return

    def check_order(self, service: ServiceDocument) -> None:
        """Reject start-first updates for a global service with a fixed host-mode port, since no node has that port free."""
        fixed = next((located for located in service.ports if located.value.published and not _is_ingress(located.value)), None)
        if fixed is None or mode_of(service) is not ServiceMode.GLOBAL:
            return
        for path, update in _updates(service):
            if update.order is UpdateOrder.START_FIRST:
                message = f"{path}: a new task cannot start while the old one listens on port {fixed.value.published}"
                self._problems.error("spec.port.start_first", message, path, "use order: stop-first")

    def check_listeners(self, service: ServiceDocument) -> None:
        """Warn if a fixed host-mode port makes a replicated service need several nodes.

        Only one task per node can use the port, so extra replicas and start-first updates would stay pending on a single node.
        Port 0 is assigned per task and never conflicts.
        """
        fixed = next((located for located in service.ports if located.value.published and not _is_ingress(located.value)), None)
        if fixed is None or mode_of(service) is not ServiceMode.REPLICATED:
            return
        replicas, port = settings_of(service).replicas, fixed.value.published
        if replicas > 1:
            path = f"{service.path}.deploy.replicas"
            message = f"{service.path}: {replicas} tasks need {replicas} nodes, because each one binds host port {port}"
            self._problems.warning(
                "spec.port.replicas", message, path, "remove mode: host so that the tasks on a node share the port"
            )
        for path, update in _updates(service):
            if update.order is UpdateOrder.START_FIRST:
                message = f"{path}: a new task needs another node while the old one listens on port {port}"
                hint = "remove mode: host, or use order: stop-first on a single node"
                self._problems.warning("spec.port.one_listener", message, path, hint)


def _updates(service: ServiceDocument) -> tuple[tuple[str, UpdateConfig], ...]:
    settings, deploy = settings_of(service), f"{service.path}.deploy"
    return (f"{deploy}.update_config.order", settings.update), (f"{deploy}.rollback_config.order", settings.rollback)


def _is_ingress(port: PortDocument) -> bool:
    return port.mode != PublishMode.HOST


def _protocol(port: PortDocument) -> str:
    return port.protocol or "tcp"


_ANY_ADDRESS = "*"
"""A pseudo-address for the check for duplicate ports. Every published port is also recorded under it, because a port published
on all addresses conflicts with the same port on any single address.
"""


class _Listener(msgspec.Struct, frozen=True):
    service: ServiceDocument
    port: Located[PortDocument]


class _Listeners(msgspec.Struct):
    """The uses of one published port and address seen so far in a stack file, kept to detect conflicts: the first overall, the
    first in ingress mode, and the first by each service.
    """

    first: _Listener | None = None
    ingress: _Listener | None = None
    of_service: dict[str, _Listener] = msgspec.field(default_factory=dict)

    def add(self, service: ServiceDocument, located: Located[PortDocument]) -> None:
        listener = _Listener(service, located)
        self.first = self.first or listener
        if _is_ingress(located.value):
            self.ingress = self.ingress or listener
        self.of_service.setdefault(service.name, listener)

    def find_conflict(self, service: ServiceDocument, port: PortDocument) -> _Listener | None:
        """Return an already published port that conflicts with `port` of `service`, if any."""
        if _is_ingress(port):
            return self.first
        return self.of_service.get(service.name) or self.ingress


def _family(port: PortDocument) -> str:
    """Return the placeholder address under which the duplicate port check records all ports of the same IP version."""
    return "IPv6" if ":" in port.host_ip else "IPv4"


def _overlapping(port: PortDocument) -> tuple[str, ...]:
    """Return the host addresses, including the wildcard placeholders, on which publishing the same port number would conflict
    with this port.
    """
    if port.host_ip in ("", EVERY_IPV4):
        return (_family(port),) if port.host_ip else (_ANY_ADDRESS,)
    return (port.host_ip, "") if ":" in port.host_ip else (port.host_ip, "", EVERY_IPV4)
