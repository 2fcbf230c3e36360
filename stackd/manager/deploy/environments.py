"""Pure functions that prepare stacks for an environment, and turn them into previews that can run beside the original."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Iterator, Sequence

from msgspec.structs import replace

from stackd.api.views import WarningView
from stackd.base.time import Duration
from stackd.engine.state.routes.host_certificates import served_certificate
from stackd.engine.state.routes.lookups import routes_of
from stackd.engine.state.values.environments import DeployEnvironment
from stackd.engine.state.view import View
from stackd.spec.compose.keys import effective_task
from stackd.spec.env.encrypted_advice import encrypted_names, inheritance_message
from stackd.spec.named_environment import NamedEnvironment
from stackd.spec.stack import TLS_AUTO, ExternalKind, Mount, MountType, ServiceSpec, StackSpec, WhenLost

PREVIEW_ID_LENGTH = 6


def deploy_environment(
    view: View, stacks: Iterable[StackSpec], named: NamedEnvironment, preview_ns: int = 0, now: int = 0
) -> DeployEnvironment | None:
    """Return the environment of a deployment, or None if neither it nor any stack has one. A cluster with older managers
    accepts only None. With `preview_ns`, the stacks are previews, and a new one gets an ID that is derived from `now`.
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
    schedules, backups and fixed MAC addresses, and with volume names that end with `preview_id`. Admission refuses whatever
    else it would share.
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
        settings = replace(settings, backup=None, restores_missing=False, when_lost=when_lost, run=run)
        keys = tuple(key for key in service.compose_keys if key.name != "mac_address")
        return replace(service, task=replace(task, container=container, ports=ports), settings=settings, compose_keys=keys)

    return replace(stack, services=tuple(map(service_of, stack.services)))


def takeover_warnings(before: View, stacks: Sequence[StackSpec], environment: str) -> Iterator[WarningView]:
    """Yield a warning for each running stack that is about to be assigned to an environment for the first time. That is how an
    existing stack becomes production, but also what a forgotten `--suffix` looks like.
    """
    for row in filter(None, (before.stacks.get(stack.name) for stack in stacks if environment)):
        if not (row.environment or row.preview):
            yield WarningView(
                message=f"the existing stack {row.name} becomes part of the environment {environment}, with its volumes",
                hint=f"to run a copy beside the existing stack instead, use --suffix -{environment}",
            )


def inheritance_warnings(stacks: Sequence[StackSpec]) -> Iterator[WarningView]:
    """Yield the encrypted values of previews without an environment. With one, the loader has named them."""
    for stack in stacks:
        for path, names in encrypted_names(stack).items():
            hint = "to give it values of its own, run `stackd secret edit .env.preview.enc`, and add --environment preview"
            yield WarningView(message=inheritance_message(f"the preview {stack.name}", path, names), hint=hint)


def preview_warnings(after: View, stacks: Sequence[StackSpec]) -> Iterator[WarningView]:
    """Yield warnings about what previews still have in common with other stacks. `after` is the state with them deployed."""
    from stackd.security.internal_ca import is_private_name  # lazy import: `stackd validate` needs no cryptography

    has_acme = after.cluster is not None and after.cluster.acme is not None and bool(after.cluster.acme.email)
    for stack in stacks:
        attached = {one.network for service in stack.services for one in effective_task(service).networks}
        for network in sorted({one.name for one in stack.externals if one.kind is ExternalKind.NETWORK} | attached & {"host"}):
            yield WarningView(
                message=f"the preview {stack.name} joins the network {network}, where it can be confused with the real stack",
                hint="remove the network in the preview's overlay file, unless the preview needs services on it",
            )
        routes = (route for row in after.services_of_stack(stack.name) if not row.removing for route in routes_of(after, row))
        for host in sorted({route.host for route in routes if has_acme and route.tls == TLS_AUTO}):
            if not is_private_name(host) and served_certificate(after, host) is None:
                yield WarningView(
                    message=f"a certificate is ordered for {host}; one for each preview can exhaust the CA's rate limit",
                    hint=f"give a lasting stack a route for *.{host.partition('.')[2]}, whose wildcard certificate covers all "
                    "previews; that needs `stackd cluster update --acme-dns PROVIDER`",
                )
