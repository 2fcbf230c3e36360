"""Applies `x-stackd.based_on`, which gives a job the image, variables and mounts of another service. Pure.

`extends` reads a service from one file. A migration would then miss the database's address that an overlay sets.
"""

from __future__ import annotations

from msgspec.structs import replace

from stackd.spec.compose.depends_on import all_dependencies
from stackd.spec.diagnostics.problems import Problems
from stackd.spec.diagnostics.source_map import SourceMap
from stackd.spec.document import DeployDocument, Extension, HealthcheckDocument, ServiceDocument, StackDocument
from stackd.spec.overlays.merge import field_default, merge_services

_SERVER_KEYS = ("command", "container_name", "expose", "labels", "mac_address", "ports", "restart", "scale")
"""The keys that would start the service's own program, or give the job its visitors, its name or its replicas."""

_TASK_KEYS = (
    *("build_env_file", "defaults", "dialect", "docker_socket", "env_file", "executor", "pin_image"),
    *("disposable", "hides_image", "host_folders", "logs_and_caches", "per_node", "prefer_git", "shared"),
    *("when_lost", "when_missing"),
)
"""The fields of `x-stackd` that say how an image is built and run, and what its volumes are."""


def with_bases(stack: StackDocument, sources: SourceMap, problems: Problems) -> StackDocument:
    """Return a merged stack in which each job has the keys of the service that it is based on."""
    services = dict(stack.services)
    for name, job in stack.services.items():
        if not job.extension.based_on:
            continue
        base = stack.services.get(job.extension.based_on)
        if base is None or base.extension.based_on:
            key = f"{job.path}.x-stackd.based_on"
            hint = "name another service of the stack, which doesn't have that key itself"
            problems.error("spec.extends.bad", f'{key}: cannot use "{job.extension.based_on}"', sources.position(key), hint)
            continue
        own = replace(job, extension=replace(job.extension, based_on=""))
        services[name] = merge_services(_inherited(base, name, stack), own)
    return replace(stack, services=services)


def _inherited(base: ServiceDocument, job: str, stack: StackDocument) -> ServiceDocument:
    later = {name for name, service in stack.services.items() if job in all_dependencies(service, stack)}
    return replace(
        base,
        **{key: field_default(ServiceDocument, key) for key in _SERVER_KEYS},
        depends_on={name: entry for name, entry in base.depends_on.items() if name != job and name not in later},
        deploy=DeployDocument(placement=base.deploy.placement, resources=base.deploy.resources),
        extension=Extension(**{key: getattr(base.extension, key) for key in _TASK_KEYS}),
        healthcheck=HealthcheckDocument(disable=True),
        networks=dict.fromkeys(base.networks),
    )
