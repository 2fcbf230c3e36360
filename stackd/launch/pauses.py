"""Names the services that will stop for their releases although no finding has said so, from the stack as it is deployed."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from stackd.launch import routes
from stackd.launch.application import Application, Service
from stackd.launch.findings import YES, Finding
from stackd.launch.sharing import PAUSE, pause_text
from stackd.spec.stack import PublishMode, StackSpec, UpdateOrder
from stackd.spec.volumes.mount_kinds import VOLUMES, is_written, mount_kind
from stackd.spec.volumes.shared_mounts import without_shareable_mounts


def unannounced_pauses(application: Application, stack: StackSpec, told: Iterable[Finding]) -> Iterator[str]:
    """Yield a text for each such service that visitors need. The `application` must have its overlay."""
    known = set()
    for finding in told:
        if finding.topic in (PAUSE, "database") or (finding.topic == "single" and finding.answer == YES):
            known.add(finding.key.partition(":")[0].rpartition(".")[0])
    orders = {service.name: service.settings.update.order for service in stack.services}
    for service in needed_by_visitors(application):
        if service.name not in known and orders.get(service.name) == UpdateOrder.STOP_FIRST:
            yield pause_text(service.name, _cause(service))


def needed_by_visitors(application: Application) -> list[Service]:
    for service in application.services.values():
        service.routed_ports = {route.port for route in routes.routes_of(service.document)}
    return [*routes.serving_services(application), *routes.ready_made_upstreams(application)]


def _cause(service: Service) -> str:
    document = service.document
    name = service.name
    update = document.deploy.update_config
    if update and update.order:
        return f"{name} has `order: {update.order}`"
    for located in without_shareable_mounts(document).volumes:
        if is_written(located.value) or mount_kind(located.value) in VOLUMES:
            return f"{located.value.target} is not shared"
    if any(port.value.mode == PublishMode.HOST and port.value.published for port in document.ports):
        return f"{name} has a port of its host"
    if not service.routed_ports and not (document.network_mode or document.devices or document.gpus):
        return f"{name} is not known to serve a route"
    return f"{name} has an address, a network or a device that two versions can't share"
