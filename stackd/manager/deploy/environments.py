"""Pure functions that prepare stacks for an environment, and turn them into previews that can run beside the original."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable

from msgspec.structs import replace

from stackd.base.time import Duration
from stackd.engine.state.values.environments import PREVIEW_ID_LENGTH, DeployEnvironment
from stackd.engine.state.view import View
from stackd.spec.named_environment import NamedEnvironment
from stackd.spec.stack import Mount, MountType, ServiceSpec, StackSpec, WhenLost


def deploy_environment(
    view: View, stacks: Iterable[StackSpec], named: NamedEnvironment, preview_ns: int = 0, now: int = 0
) -> DeployEnvironment | None:
    """Return the environment of a deployment, or None if neither it nor any stack has one, so that admission needn't compare
    environments. With `preview_ns`, the stacks are previews, and a new one gets an ID that is derived from `now`.
    """
    named.check()
    if not (
        named.name
        or named.suffix
        or preview_ns
        or any(row.environment or row.suffix or row.preview for row in view.stacks.values())
    ):
        return None
    return DeployEnvironment(
        name=named.name,
        suffix=named.suffix,
        external_volumes=tuple(sorted({volume for stack in stacks for volume in stack.external_volumes})),
        preview_id=hashlib.sha256(str(now).encode()).hexdigest()[:PREVIEW_ID_LENGTH] if preview_ns else "",
        preview_ns=Duration(preview_ns),
    )


def as_preview(stack: StackSpec, preview_id: str) -> StackSpec:
    """Return a stack converted to a temporary preview: with dynamically assigned ports instead of fixed ones, without
    schedules, backups, mirrors and fixed MAC addresses, and with volume names that end with `preview_id`. Admission refuses
    whatever else it would share.
    """

    def mount_of(mount: Mount) -> Mount:
        is_own = mount.type is MountType.VOLUME and mount.source.startswith(f"{stack.name}_")
        is_own = is_own and mount.source not in stack.external_volumes
        return replace(mount, source=f"{mount.source}-{preview_id}") if is_own else mount

    def service_of(service: ServiceSpec) -> ServiceSpec:
        task, settings = service.task, service.settings
        container = replace(task.container, mounts=tuple(map(mount_of, task.container.mounts)))
        ports = tuple(dict.fromkeys(replace(port, published=0) for port in task.ports))
        when_lost = WhenLost.EMPTY if settings.when_lost is WhenLost.RESTORE else settings.when_lost
        run = None if settings.run is None else replace(settings.run, schedule="")
        settings = replace(settings, backup=None, restores_missing=False, when_lost=when_lost, run=run, mirror_bytes=0)
        keys = tuple(key for key in service.compose_keys if key.name != "mac_address")
        return replace(service, task=replace(task, container=container, ports=ports), settings=settings, compose_keys=keys)

    return replace(stack, services=tuple(map(service_of, stack.services)))
