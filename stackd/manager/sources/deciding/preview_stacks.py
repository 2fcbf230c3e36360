"""Turns the stacks of a pull request into previews. No I/O."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from stackd.engine.admit.commands.releases.previews import MAX_PREVIEW_TIME
from stackd.engine.state.sources.previews import origin_of_source
from stackd.engine.state.values.environments import DeployEnvironment
from stackd.engine.state.view import View
from stackd.manager.deploy.environments import as_preview, deploy_environment
from stackd.spec.named_environment import NamedEnvironment
from stackd.spec.stack import Resources, ServiceSpec, StackSpec

_LOCAL_LOG_DRIVERS = ("json-file", "local", "none")
"""The others connect from the host, with its credentials."""


def as_deployed_by(view: View, source: str, stacks: Sequence[StackSpec]) -> Sequence[StackSpec]:
    """Return stacks as confined previews if `source` deploys a pull request, and otherwise unchanged."""
    origin = origin_of_source(view, source)
    if origin is None:
        return stacks
    return [as_preview(_confined(stack, origin.settings.memory_bytes), origin.id) for stack in stacks]


def _confined(stack: StackSpec, memory_bytes: int) -> StackSpec:
    return replace(stack, services=tuple(_confined_service(service, memory_bytes) for service in stack.services))


def _confined_service(service: ServiceSpec, memory_bytes: int) -> ServiceSpec:
    """Limit a service's memory, and leave out what it would take from production."""
    task = service.task
    if task.limits.memory_bytes > 0:
        memory_bytes = min(memory_bytes, task.limits.memory_bytes)
    container = replace(
        task.container,
        oom_score_adj=max(task.container.oom_score_adj, 0),
        oom_kill_disable=False,
        cpu_rt_period=0,
        cpu_rt_runtime=0,
        blkio_config=None,
    )
    if container.pull_policy != "never":  # a pull would move the node's tag for all stacks
        container = replace(container, pull_policy="")
    if task.log is not None and task.log.name not in _LOCAL_LOG_DRIVERS:
        task = replace(task, log=None)
    limits = Resources(nano_cpus=task.limits.nano_cpus, memory_bytes=memory_bytes)
    task = replace(task, container=container, ports=(), limits=limits, reservations=Resources())
    return replace(service, task=task, settings=replace(service.settings, unlimited_pids=False, rehearse=None))


def source_environment(
    view: View, source: str, stacks: Sequence[StackSpec], named: NamedEnvironment
) -> DeployEnvironment | None:
    """Return the environment of a source's deployment, which marks the stacks of a pull request as previews."""
    environment = deploy_environment(view, stacks, named)
    origin = origin_of_source(view, source)
    if origin is None:
        return environment
    return replace(environment or DeployEnvironment(), preview_id=origin.id, preview_ns=MAX_PREVIEW_TIME)
