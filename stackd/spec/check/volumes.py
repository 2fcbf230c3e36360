"""Warns about start-first updates where two tasks would write to the same volume. These always run as stop-first."""

from __future__ import annotations

from stackd.spec.deploy import mode_of, settings_of
from stackd.spec.document import ServiceDocument, StackDocument
from stackd.spec.mounts import is_node_local
from stackd.spec.path_problems import PathProblems
from stackd.spec.stack import MountType, ServiceMode, UpdateOrder


def check_volumes(document: StackDocument, problems: PathProblems) -> None:
    for service in document.services.values():
        if mode_of(service) is not ServiceMode.REPLICATED or settings_of(service).update.order is not UpdateOrder.START_FIRST:
            continue
        if name := _node_local_volume(document, service):
            path = f"{service.path}.deploy.update_config.order"
            message = f'{path}: start-first is ignored, because the old and new task would both write to the volume "{name}"'
            problems.warning("spec.update.volume", message, path, "use order: stop-first, or remove the key")


def _node_local_volume(document: StackDocument, service: ServiceDocument) -> str:
    """Return the name of the service's first volume whose data is on one node's disk rather than on shared storage, or "" if it
    has none.
    """
    for mount in service.volumes:
        volume = document.volumes.get(mount.value.source)
        if mount.value.type is MountType.VOLUME and volume is not None and is_node_local(volume.driver, volume.driver_opts):
            return mount.value.source
    return ""
