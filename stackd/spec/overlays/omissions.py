"""Applies `x-stackd.omit`, which removes single ports and mounts from a service. Pure.

`!override` would replace the whole list, and so hide a volume that is later added to the base file.
"""

from __future__ import annotations

import posixpath

from msgspec.structs import replace

from stackd.spec.diagnostics.problems import Problems
from stackd.spec.document import Located, MountDocument, ServiceDocument, StackDocument
from stackd.spec.hazards import Hazard


def mount_label(mount: MountDocument) -> str:
    """Return the text by which `omit.volumes` names a mount: `SOURCE:TARGET`, or the target of an anonymous volume."""
    target = posixpath.normpath(mount.target)
    return f"{mount.source}:{target}" if mount.source else target


def without_omitted(stack: StackDocument, problems: Problems) -> StackDocument:
    """Return a merged stack without the entries that its services omit. Warn of those that match nothing."""
    services = dict(stack.services)
    for name, service in stack.services.items():
        if service.extension.omit is not None:
            services[name] = _without_entries(service, problems)
    return replace(stack, services=services)


def warn_of_hidden_mounts(lower: StackDocument, upper: StackDocument, problems: Problems) -> None:
    """Warn if a service that lists its omitted mounts also replaces another one, which its base file may have gained since."""
    for name, service in upper.services.items():
        omit = service.extension.omit
        if omit is None or not omit.volumes or name not in lower.services:
            continue
        own = {mount.value.target: mount for mount in service.volumes}
        for mount in lower.services[name].volumes:
            above = own.get(mount.value.target)
            if above is None or above.value.read_only:
                continue
            if _normal(above.value.source) != _normal(mount.value.source):
                message = f"{above.path} hides the mount {mount_label(mount.value)} of {mount.node.source.file}"
                hint = "remove one of the two mounts; the data is in the one that has been deployed"
                problems.warning("spec.mount.duplicate", message, above.node.position(), hint)


def _without_entries(service: ServiceDocument, problems: Problems) -> ServiceDocument:
    omit = service.extension.omit
    assert omit is not None
    targets = {port.value.target for port in service.ports}
    labels = {_normal(mount_label(mount.value)) for mount in service.volumes}
    unused: list[Located[object]] = []
    for number in omit.ports:
        if number.value in targets:
            continue
        meant = {port.value.target for port in service.ports if port.value.published == number.value}
        meant -= {entry.value for entry in omit.ports}
        if meant:
            _report_published_number(service, number, min(meant), problems)
        else:
            unused.append(number)
    unused += [entry for entry in omit.volumes if _normal(entry.value) not in labels]
    for entry in unused:
        message = f"{entry.path} has no effect: {service.name} has no {entry.value}"
        problems.warning("spec.omit.unused", message, entry.node.position(), "correct or remove the entry")
    targets -= {entry.value for entry in omit.ports}
    labels -= {_normal(entry.value) for entry in omit.volumes}
    return replace(
        service,
        ports=tuple(port for port in service.ports if port.value.target in targets),
        volumes=tuple(mount for mount in service.volumes if _normal(mount_label(mount.value)) in labels),
        extension=replace(service.extension, omit=None),
    )


def _report_published_number(service: ServiceDocument, entry: Located[int], target: int, problems: Problems) -> None:
    message = f"{entry.path} names the node's port {entry.value} instead of the container's, so it stays published"
    choices = (f"to leave it out, write {target}", "to publish it, remove the entry")
    key = f"services.{service.name}.ports"
    hazard = Hazard(code="spec.omit.published", subject=str(entry.value), message=message, choices=choices, key=key)
    problems.warning(hazard.code, message, entry.node.position(), hazard.hint, subject=hazard.subject)
    problems.hazards.append(hazard)


def _normal(label: str) -> tuple[str, ...]:
    """Make `./web/:/app` equal to `./web:/app`, but not to the named volume `web:/app`."""
    return (label[:1], *map(posixpath.normpath, label.split(":")))
