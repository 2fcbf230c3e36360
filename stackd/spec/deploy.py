"""Converts a service's `deploy` section in a stack file to the settings that the cluster stores: replicas, update and restart
policies, resources and placement.
"""

from __future__ import annotations

from collections.abc import Container, Mapping
from enum import StrEnum
from functools import cache

from msgspec.structs import asdict, replace

from stackd.base.records import pairs
from stackd.spec.document import (
    AmountsDocument,
    DependencyDocument,
    PlacementDocument,
    RestartDocument,
    ServiceDocument,
    UpdateDocument,
)
from stackd.spec.extension.table import extension_fields
from stackd.spec.plain.table import stored_fields
from stackd.spec.stack import (
    Dependency,
    DependencyCondition,
    EndpointMode,
    FailureAction,
    GenericResource,
    Placement,
    Resources,
    RestartCondition,
    RestartPolicy,
    ServiceMode,
    ServiceSettings,
    UpdateConfig,
    UpdateOrder,
)
from stackd.spec.stack.service import UnlessData
from stackd.spec.syntax import constraints, shorthand

GLOBAL_MODES = (ServiceMode.GLOBAL, ServiceMode.GLOBAL_JOB)
JOB_MODES = (ServiceMode.REPLICATED_JOB, ServiceMode.GLOBAL_JOB)

_DEFAULT_CPU_PERIOD_US = 100_000


def enum_or_default[E: StrEnum](kind: type[E], text: str, default: E) -> E:
    """Return the member of the enum `kind` named by `text`, or `default`. Invalid values were already reported during
    parsing.
    """
    member = _members(kind).get(text, default)
    assert isinstance(member, kind)
    return member


@cache
def _members(kind: type[StrEnum]) -> Mapping[str, StrEnum]:
    return {str(member): member for member in kind}


def mode_of(service: ServiceDocument) -> ServiceMode:
    return enum_or_default(ServiceMode, service.deploy.mode, ServiceMode.REPLICATED)


def settings_of(service: ServiceDocument) -> ServiceSettings:
    """Return the service's settings that can change without replacing its tasks."""
    deploy = service.deploy
    mode = mode_of(service)
    replicas = next((number for number in (deploy.replicas, service.scale) if number is not None), 1)
    return ServiceSettings(
        mode=mode,
        replicas=0 if mode in GLOBAL_MODES else replicas,
        update=_update(deploy.update_config, service),
        rollback=_update(deploy.rollback_config, service),
        labels=pairs(deploy.labels),
        endpoint_mode=enum_or_default(EndpointMode, deploy.endpoint_mode.lower(), EndpointMode.VIP),
        depends_on=tuple(_dependency(name, document) for name, document in sorted(service.depends_on.items())),
        unlimited_pids=_pids(service) < 0,
        has_compose_restart=bool(service.restart) and deploy.restart_policy is None,
        restarts_at_once=mode not in JOB_MODES and not has_restart_delay(service),
        **extension_fields(service, ServiceSettings),
    )


def _update(document: UpdateDocument | None, service: ServiceDocument) -> UpdateConfig:
    """Convert a service's `update_config` or `rollback_config` section to rolling update settings, with defaults filled in. A
    `monitor` duration of 0 selects the default, as in the Docker API.
    """
    default = UpdateConfig()
    document = document or UpdateDocument()
    deadline = service.extension.progress_deadline
    return UpdateConfig(
        parallelism=default.parallelism if document.parallelism is None else document.parallelism,
        delay_ns=document.delay,
        failure_action=enum_or_default(FailureAction, document.failure_action, default.failure_action),
        monitor_ns=document.monitor or default.monitor_ns,
        max_failure_ratio=document.max_failure_ratio,
        order=enum_or_default(UpdateOrder, document.order, default.order),
        progress_deadline_ns=default.progress_deadline_ns if deadline is None else deadline,
    )


def with_written_keys(settings: ServiceSettings, filled_fields: Container[str] = ()) -> ServiceSettings:
    """Note in `despite_data` which of a new definition's settings a user has written, and no default has filled in."""
    keys = (key for key, field in _keys_that_risk_data(settings).items() if field not in filled_fields)
    return replace(settings, despite_data=tuple(key for key in keys if key not in settings.unless_data))


def filled_keys_that_risk_data(settings: ServiceSettings, filled_fields: Container[str]) -> list[str]:
    """Return the names of the settings that a default has filled in, and that give way to a kept anonymous volume."""
    return [key.value for key, field in _keys_that_risk_data(settings).items() if field in filled_fields]


def with_edited_keys(before: ServiceSettings, after: ServiceSettings) -> ServiceSettings:
    """Note in `despite_data` the settings that a command has changed."""
    defaults = _keys_that_risk_data(before).keys() - set(before.despite_data)
    return replace(after, despite_data=tuple(key for key in _keys_that_risk_data(after) if key not in defaults))


def _keys_that_risk_data(settings: ServiceSettings) -> dict[UnlessData, str]:
    """Return the keys that let one version use another's volume, each with the path of its field."""
    keys = {}
    if settings.update.order is UpdateOrder.START_FIRST:
        keys[UnlessData.UPDATE_ORDER] = "update.order"
    if settings.update.failure_action is FailureAction.ROLLBACK:
        keys[UnlessData.FAILURE_ACTION] = "update.failure_action"
    if settings.rollback.order is UpdateOrder.START_FIRST:
        keys[UnlessData.ROLLBACK_ORDER] = "rollback.order"
    return keys


def rollback_defaults_of(service: ServiceDocument) -> tuple[str, ...]:
    """Return the fields of UpdateConfig that a service's `rollback_config` sets to their default value."""
    document = service.deploy.rollback_config
    if document is None:
        return ()
    omitted = asdict(UpdateDocument())
    written = {key for key, value in asdict(document).items() if value != omitted[key]}.union(document.zeros)
    defaults = asdict(UpdateConfig())
    at_default = (field for field, value in asdict(_update(document, service)).items() if value == defaults[field])
    return tuple(field for field in at_default if field.removesuffix("_ns") in written)


def _dependency(name: str, document: DependencyDocument | None) -> Dependency:
    if document is None:
        return Dependency(service=name)
    condition = enum_or_default(DependencyCondition, document.condition, DependencyCondition.STARTED)
    return Dependency(service=name, condition=condition, required=document.required)


def restart_of(service: ServiceDocument) -> RestartPolicy:
    """Return the restart policy from `deploy.restart_policy`, else from `restart`, else the default. A job that runs on a
    schedule or by hand is not retried by default.
    """
    if service.deploy.restart_policy is not None:
        return _restart(service.deploy.restart_policy)
    default = RestartPolicy() if service.extension.trigger is None else RestartPolicy(condition=RestartCondition.NONE)
    return shorthand.parse_or_default(shorthand.restart, service.restart, None) or default


def has_restart_delay(service: ServiceDocument) -> bool:
    """Return True if the file sets `restart_policy.delay`, even to its default."""
    policy = service.deploy.restart_policy
    return policy is not None and policy.delay is not None


def _restart(document: RestartDocument) -> RestartPolicy:
    default = RestartPolicy()
    return RestartPolicy(
        condition=enum_or_default(RestartCondition, document.condition, default.condition),
        delay_ns=default.delay_ns if document.delay is None else document.delay,
        max_attempts=document.max_attempts or 0,
        window_ns=default.window_ns if document.window is None else document.window,
    )


def limits_of(service: ServiceDocument) -> Resources:
    """Return the service's resource limits. Service-level keys such as `mem_limit` apply where `deploy` sets no
    limit. A `pids` of -1 becomes the setting `unlimited_pids`.
    """
    document = service.deploy.resources.limits or AmountsDocument()
    limits = _amounts(document, max(_pids(service), 0))
    return replace(
        limits,
        nano_cpus=limits.nano_cpus or service_nano_cpus(service),
        memory_bytes=limits.memory_bytes or service.mem_limit,
        memory_swap_bytes=service.memswap_limit,
        **stored_fields(service, Resources),
    )


def _pids(service: ServiceDocument) -> int:
    limits = service.deploy.resources.limits
    return (limits.pids if limits else 0) or service.pids_limit


def service_nano_cpus(service: ServiceDocument) -> int:
    """Return the CPU limit that `cpus`, or else `cpu_quota` and `cpu_period`, set."""
    quota = max(service.cpu_quota, 0) * 10**9 // (service.cpu_period or _DEFAULT_CPU_PERIOD_US)
    return shorthand.parse_or_default(shorthand.nano_cpus, service.cpus, quota)


def reservations_of(service: ServiceDocument) -> Resources:
    reserved = _amounts(service.deploy.resources.reservations or AmountsDocument(), 0)
    return replace(reserved, memory_bytes=reserved.memory_bytes or service.mem_reservation)


def _amounts(document: AmountsDocument, pids: int) -> Resources:
    named = (item.discrete_resource_spec for item in document.generic_resources)
    generic = sorted((one.kind, one.value) for one in named if one is not None and one.value)
    return Resources(
        nano_cpus=shorthand.parse_or_default(shorthand.nano_cpus, document.cpus, 0),
        memory_bytes=document.memory,
        pids=pids,
        generic=tuple(GenericResource(kind=kind, amount=amount) for kind, amount in generic),
    )


def placement_of(said: PlacementDocument) -> Placement:
    return Placement(
        constraints=tuple(filter(None, map(constraints.canonical, said.constraints))),
        spread=tuple(preference.spread for preference in said.preferences if preference.spread),
        max_per_node=said.max_replicas_per_node,
    )
