"""Decides which services keep their build when its tag moves (design/sources). No I/O.

A newer image may convert data for good, so by default only a service with data keeps its build. A written `pin_image` wins.
"""

from __future__ import annotations

import posixpath
from collections.abc import Iterable, Mapping, Sequence

from stackd.engine.state.model import Service
from stackd.engine.state.view import View
from stackd.engine.state.volumes.slot_volumes import kept_copies
from stackd.spec.deploy import JOB_MODES
from stackd.spec.document import ServiceDocument
from stackd.spec.routing.tiers import is_known_store
from stackd.spec.stack import ContainerSpec, ServiceSettings, TaskSpec
from stackd.spec.stack.image_pin import ImagePin, pin_of
from stackd.spec.stack.loose_pins import has_default_image_pin
from stackd.spec.stack.service import LogsAndCaches
from stackd.spec.volumes.mount_kinds import FOLDERS, VOLUMES, MountKind, is_written, writes_to
from stackd.spec.volumes.mount_targets import LOG_AND_CACHE_TARGETS, UPLOAD_FOLDERS, holds_database

ImageVolumes = Mapping[ImagePin, tuple[str, ...]]
"""The `VOLUME` paths of the builds about which nodes have been asked."""

_STORAGE = VOLUMES | FOLDERS | {MountKind.CLUSTER_VOLUME}


def describe_data(
    view: View, service: Service | None, settings: ServiceSettings, spec: TaskSpec, image_volumes: Iterable[str] = ()
) -> str:
    """Say what data a service has with these settings and this spec, as in "keeps data in /data", or return "" if it has none.

    `service` is None before its first deployment. `image_volumes` adds to the `VOLUME` paths that the cluster has recorded,
    which it does only for those that a replica keeps.
    """
    container = spec.container
    declared = set(image_volumes)
    if service is not None:
        declared.update(copy.target for copy in kept_copies(view, service, spec))
    targets = declared.difference(mount.target for mount in container.mounts)
    for mount in container.mounts:
        if writes_to(mount, _STORAGE) or (is_written(mount) and holds_database(container, mount.target)):
            targets.add(mount.target)
    if data := sorted(target for target in targets if _is_data(settings, container, posixpath.normpath(target))):
        return f"keeps data in {', '.join(data)}"
    return "is a database" if runs_known_store(container) else ""


def _is_data(settings: ServiceSettings, container: ContainerSpec, target: str) -> bool:
    if holds_database(container, target):
        return True
    if target in LOG_AND_CACHE_TARGETS and settings.logs_and_caches is not LogsAndCaches.DATA:
        return False
    name = posixpath.basename(target)
    if name == "assets" or name.startswith("static"):  # each build brings its own
        return False
    return target not in settings.shared_mounts and name not in UPLOAD_FOLDERS


def runs_known_store(container: ContainerSpec) -> bool:
    # The service's name is left out: `db-migrate` and `queue` run an application's image, and would hold all of it back.
    entrypoint = container.entrypoint or ()
    command = container.command or ()
    return is_known_store(ServiceDocument(name="", path="", image=container.image, entrypoint=entrypoint, command=command))


def reason_to_pin(name: str, settings: ServiceSettings, data: str, *, is_default: bool) -> str:
    """Return why the service `name` keeps its build, or "" if it doesn't. `data` is the result of `describe_data`."""
    if is_default:
        return f"{name} {data}" if data else ""
    return f"{name} has `pin_image: true`" if settings.pin_image else ""


def is_pinned_by_default(view: View, service: Service) -> bool:
    """Return True if a deployed service's file has no `pin_image`."""
    stack = view.stacks.get(service.stack)
    short_name = service.name.removeprefix(f"{service.stack}_")
    return stack is not None and has_default_image_pin(stack.loose_pins, stack.name, short_name)


def tag_users(view: View, service: Service, image: str) -> list[tuple[Service, TaskSpec]]:
    """Return the services of a service's stack that name the tag `image`, with their specs. The service itself is first."""
    stack = view.services_of_stack(service.stack) if service.stack else ()
    others = sorted((other for other in stack if other.id != service.id), key=lambda other: other.name)
    users = []
    for user in (service, *others):
        row = view.specs.get(user.submitted.spec)
        if row is not None and row.spec.container.image == image and not (user.removing or user.one_off):
            users.append((user, row.spec))
    return users


def reason_to_stay(view: View, service: Service, image: str, image_volumes: ImageVolumes) -> str:
    """Return why a deployed service stays on its build of `image`, for its own sake or for that of another service of its stack
    with that tag. Return "" if it doesn't.
    """
    if not is_pinned_by_default(view, service):
        return reason_to_pin(service.name, service.settings, "", is_default=False)
    for user, spec in tag_users(view, service, image):
        settings = user.submitted.settings
        data = describe_data(view, user, settings, spec, image_volumes.get(pin_of(spec), ()))
        if reason := reason_to_pin(user.name, settings, data, is_default=is_pinned_by_default(view, user)):
            return reason
    return ""


def update_command(view: View, image: str, services: Sequence[Service]) -> str:
    """Return the command that gives some services of one stack the present image of their tag."""
    stack = view.stacks.get(services[0].stack)
    options = "--override --image" if stack is not None and stack.owner.source else "--image"
    # A job is likely to be a migration, which the other services need.
    ordered = sorted(services, key=lambda service: (service.settings.mode not in JOB_MODES, service.name))
    return " && ".join(f"stackd service update {options} {image} {service.name}" for service in ordered)


def command_to_leave_build(view: View, service: Service, spec: TaskSpec) -> str:
    """Return the command without which a service must not run another build than that of `spec`, or "" if it needs none."""
    image = spec.container.image
    if not pin_of(spec) or not reason_to_stay(view, service, image, {}):
        return ""
    return update_command(view, image, [user for user, _ in tag_users(view, service, image)] or [service])
