"""Converts the stacks of a swarm to equivalent stack files.

The files have no `name:` key, which the Docker CLI rejects, so `docker stack deploy` still works with them. The directory gives
the name.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from stackd.spec.docker.body import NAMESPACE_LABEL
from stackd.spec.docker.swarm import Mount
from stackd.takeover.names import KeyAllocator, folder_of
from stackd.takeover.objects import StackObjects
from stackd.takeover.result import Body, ImportedStack, Note
from stackd.takeover.service import service_body
from stackd.takeover.swarm_types import Service, Swarm

LOOSE = "loose"
"""The name of the stack, and of its directory, into which an import puts Swarm services that belong to no stack (`docker
service create`).
"""


def import_stacks(swarm: Swarm, wanted: Iterable[str] = ()) -> Iterator[ImportedStack]:
    """Convert each stack of a Docker swarm to a stack file, in order of name. If `wanted` is not empty, only the stacks named
    in it are converted.
    """
    services: dict[str, list[Service]] = {}
    for service in sorted(swarm.services, key=lambda one: one.spec.name):
        services.setdefault(service.spec.labels.get(NAMESPACE_LABEL, ""), []).append(service)
    chosen = set(wanted)
    for stack in sorted(services):
        if not chosen or stack in chosen:
            yield _stack(swarm, stack, services[stack])


def _stack(swarm: Swarm, stack: str, services: Iterable[Service]) -> ImportedStack:
    folder = folder_of(stack) if stack else LOOSE
    objects = StackObjects(swarm, stack, folder)
    if folder != stack:
        objects.notes.append(_renamed(stack, folder))
    keys = KeyAllocator(stack, folder)
    bodies: dict[str, Body] = {}
    for service in services:
        container = service.spec.task_template.container_spec
        if container is None:
            message = (
                f"skipped because it does not run a container ({service.spec.task_template.runtime or 'a network attachment'})"
            )
            objects.notes.append(Note(f"service {service.spec.name}", message, "the service remains in Swarm"))
            continue
        key = keys.key(service.spec.name)
        bodies[key] = service_body(key, service.spec, container, objects)
        objects.notes += _local_data_notes(container.mounts, swarm.places.get(service.spec.name, ()))
    objects.unused_configs()
    notes = tuple(dict.fromkeys(objects.notes))
    return ImportedStack(folder, stack, {"services": bodies, **objects.document()}, objects.files, notes)


def _renamed(stack: str, folder: str) -> Note:
    if not stack:
        message = "services without a stack were put in this stack, and their names now start with the stack's name"
        return Note(f"stack {folder}", message, "move the services to the stacks that they belong to")
    return Note(
        f"stack {stack}",
        f"this is not a valid stack name in stackd; renamed to {folder}",
        "the stack's networks, volumes, configs and secrets keep their old names",
    )


def _local_data_notes(mounts: Iterable[Mount], hosts: Iterable[str]) -> Iterator[Note]:
    """Yield import notes that warn about data stored on one node: bind mounts and local volumes."""
    where = ", ".join(sorted(set(hosts)))
    for mount in mounts:
        if mount.type == "bind":
            message = f"this host path{f' ({where})' if where else ''} was not copied"
            yield Note(f"bind {mount.source}", message, "make sure that the path exists on every node that may run the service")
        elif mount.type == "volume" and mount.source and where and not mount.volume_options.driver_config.options:
            yield Note(f"volume {mount.source}", f"its data is on {where}", "run the service on that host")
