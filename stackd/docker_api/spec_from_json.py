"""Conversion of Docker's service and network specs to stackd's records; the inverse of `spec_to_json`.

Unsupported settings are rejected, never ignored. Invalid values are also rejected with a message, because they would only make
tasks fail.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from functools import cache
from typing import Any, TypeVar, get_args

import msgspec

from stackd.base.errors import StackdError
from stackd.base.ids import BlobDigest
from stackd.base.numbers import INT64_MAX, UINT64_MAX
from stackd.base.records import pairs
from stackd.base.time import Duration
from stackd.docker_api.errors import invalid_argument
from stackd.docker_api.ingress_network import ingress_network
from stackd.docker_api.privileges import options_of
from stackd.docker_api.refusals import network_exists
from stackd.docker_api.request import find_one
from stackd.engine.state.networks import PREDEFINED
from stackd.engine.state.view import View
from stackd.http.messages import HttpError
from stackd.spec import constraints, shorthand
from stackd.spec.docker.body import NAMESPACE_LABEL
from stackd.spec.stack import (
    CONTAINER,
    REPLICAS_MAX,
    SECRETS_FOLDER,
    ContainerSpec,
    CredentialSpec,
    EndpointMode,
    ExternalKind,
    FailureAction,
    FileRef,
    GenericResource,
    Healthcheck,
    LogDriver,
    Mount,
    MountType,
    NetworkAttachment,
    NetworkSpec,
    Placement,
    Pool,
    Port,
    PublishMode,
    Resources,
    RestartCondition,
    RestartPolicy,
    ServiceMode,
    ServiceSettings,
    TaskSpec,
    Ulimit,
    UpdateConfig,
    UpdateOrder,
)
from stackd.takeover import swarm_types

T = TypeVar("T")
W = TypeVar("W", EndpointMode, FailureAction, MountType, PublishMode, RestartCondition, UpdateOrder)

_NAME = re.compile(r"[a-zA-Z0-9](?:[-_A-Za-z0-9]*[A-Za-z0-9])?")
NAME_LENGTH = 63
PORT_MAX = 65535
JSON_DEPTH_MAX = 64
"""Maximum nesting of the JSON in a Docker API request body, which keeps the recursive conversions from overflowing the stack. A
service spec has fewer than ten levels.
"""


@dataclass(frozen=True, slots=True)
class ParsedService:
    """A service spec parsed from a Docker API request. `stack` is "" if the service belongs to no stack."""

    name: str
    stack: str
    spec: TaskSpec
    settings: ServiceSettings


def bad_request(text: str) -> HttpError:
    return HttpError(400, text)


def decode_json_object(body: bytes) -> dict[str, Any]:
    """Decode a request body as a JSON object. Raises HttpError(400)."""
    try:
        found: dict[str, Any] = msgspec.json.decode(body or b"{}", type=dict[str, Any])
    except (msgspec.MsgspecError, UnicodeError, RecursionError) as error:
        raise bad_request(f"the request body is not a JSON object: {error}") from error
    _check_limits(found, JSON_DEPTH_MAX)
    return found


def _check_limits(value: object, levels: int) -> None:
    """Raise HttpError(400) if decoded JSON has more than `levels` of nesting, or an integer that doesn't fit in 64 bits."""
    if isinstance(value, dict | list):
        if not levels:
            raise bad_request(f"the request body is nested more than {JSON_DEPTH_MAX} levels deep")
        for item in value.values() if isinstance(value, dict) else value:
            _check_limits(item, levels - 1)
    elif isinstance(value, int) and not -INT64_MAX - 1 <= value <= UINT64_MAX:
        raise bad_request("the request body has a number that does not fit in 64 bits")


def convert_json(data: dict[str, Any], form: type[T]) -> T:
    """Convert decoded JSON to the struct type `form`. Raises HttpError(400)."""
    try:
        return msgspec.convert(_normalize_case(swarm_types.without_null(data), form), form)
    except msgspec.ValidationError as error:
        raise bad_request(f"invalid request: {error}") from error


def _normalize_case(data: Any, form: Any) -> Any:
    """Normalize the case of JSON field names. Docker ignores case, and docker-py relies on that by sending `replicated`."""
    if isinstance(data, list):
        return [_normalize_case(one, form) for one in data]
    kind = _struct_in(form)
    if kind is None or not isinstance(data, dict):
        return data
    fields = _fields(kind)
    known = ((fields.get(name.lower(), (name, None)), value) for name, value in data.items())
    return {name: _normalize_case(value, inner) for (name, inner), value in known}


@cache
def _fields(kind: type[msgspec.Struct]) -> dict[str, tuple[str, Any]]:
    """Return a struct's JSON field names and types, keyed by lower-case name."""
    return {field.encode_name.lower(): (field.encode_name, field.type) for field in msgspec.structs.fields(kind)}


@cache
def _struct_in(form: Any) -> type[msgspec.Struct] | None:
    """Return the struct type inside a field's type, such as an optional or a tuple, or None."""
    kinds = (form, *get_args(form))
    return next((kind for kind in kinds if isinstance(kind, type) and issubclass(kind, msgspec.Struct)), None)


def parse_service_spec(view: View, data: dict[str, Any]) -> ParsedService:
    """Parse Docker's JSON service spec. Raises HttpError, or StackdError for an invalid value such as a constraint."""
    given = convert_json({"Name": "", **data}, swarm_types.ServiceSpec)
    task, labels = given.task_template, dict(given.labels)
    if task.runtime not in ("", "container"):
        raise bad_request("unsupported runtime: only container services are supported, not plugins")
    if task.container_spec is None:
        raise bad_request("mismatched Runtime and *Spec fields: a service needs a ContainerSpec")
    if len(given.name) > NAME_LENGTH:
        raise invalid_argument(f"name must be {NAME_LENGTH} characters or fewer")
    if given.name and not _NAME.fullmatch(given.name):
        raise invalid_argument("name must be valid as a DNS name component: use letters and digits, with - or _ between them")
    stack = labels.pop(NAMESPACE_LABEL, "")
    spec = TaskSpec(
        container=_container(view, task.container_spec, _platform(task.placement.platforms)),
        limits=_resources(task.resources.limits),
        reservations=_resources(task.resources.reservations),
        restart=_restart(task.restart_policy),
        placement=_placement(task.placement),
        ports=tuple(_port(port) for port in given.endpoint_spec.ports),
        force=task.force_update,
        networks=tuple(_attachment(view, one) for one in (task.networks if _has_networks(data) else given.networks)),
        executor=CONTAINER,  # Docker clients expect the image to run, even on a node without Docker
        log=LogDriver(name=task.log_driver.name, options=pairs(task.log_driver.options)) if task.log_driver else None,
    )
    return ParsedService(given.name, stack, spec, _settings(given, labels))


def _has_networks(data: dict[str, Any]) -> bool:
    """Return True if the spec sets `TaskTemplate.Networks`, even to an empty list, which overrides the older top-level
    field.
    """
    lower = {name.lower(): value for name, value in data.items() if value is not None}
    return any(name.lower() == "networks" and value is not None for name, value in lower["tasktemplate"].items())


def _settings(given: swarm_types.ServiceSpec, labels: dict[str, str]) -> ServiceSettings:
    mode, replicas, at_once = _mode(given.mode)
    if not 0 <= replicas <= REPLICAS_MAX:
        raise bad_request(f"replicas must be between 0 and {REPLICAS_MAX}, not {replicas}")
    return ServiceSettings(
        mode=mode,
        replicas=replicas,
        update=_update(given.update_config),
        rollback=_update(given.rollback_config),
        labels=pairs(labels),
        endpoint_mode=_parse_enum(EndpointMode, given.endpoint_spec.mode, EndpointMode.VIP, 'invalid resolution mode: "{}"'),
        max_concurrent=0 if at_once >= replicas else at_once,
    )


def _mode(mode: swarm_types.Mode) -> tuple[ServiceMode, int, int]:
    """Return the service mode, the number of replicas or completions, and the maximum concurrency."""
    if sum(one is not None for one in (mode.replicated, mode.global_, mode.replicated_job, mode.global_job)) > 1:
        raise bad_request("must specify only one service mode")
    if mode.global_ is not None:
        return ServiceMode.GLOBAL, 0, 0
    if mode.global_job is not None:
        return ServiceMode.GLOBAL_JOB, 0, 0
    if (job := mode.replicated_job) is not None:
        at_once = job.max_concurrent or 1
        return ServiceMode.REPLICATED_JOB, at_once if job.total_completions is None else job.total_completions, at_once
    return ServiceMode.REPLICATED, mode.replicated.replicas if mode.replicated is not None else 1, 0


def _parse_enum(kind: type[W], text: str, default: W, message: str) -> W:
    """Parse an enum value. `message` is the error for an unknown one, with `{}` in its place."""
    try:
        return kind(text) if text else default
    except ValueError:
        raise bad_request(f"{message.format(text)}: must be one of {', '.join(kind)}") from None


def _update(update: swarm_types.Update | None) -> UpdateConfig:
    default = UpdateConfig()
    if update is None:
        return default
    for name, value in {"parallelism": update.parallelism, "delay": update.delay, "monitor": update.monitor}.items():
        if value < 0:
            raise invalid_argument(f"TaskSpec: update-{name} cannot be negative")
    if not 0 <= update.max_failure_ratio <= 1:
        raise invalid_argument("TaskSpec: update-maxfailureratio cannot be less than 0 or bigger than 1")
    return UpdateConfig(
        parallelism=update.parallelism,
        delay_ns=Duration(update.delay),
        failure_action=_parse_enum(
            FailureAction, update.failure_action, default.failure_action, "unrecognized update failure action {}"
        ),
        monitor_ns=Duration(update.monitor or default.monitor_ns),
        max_failure_ratio=update.max_failure_ratio,
        order=_parse_enum(UpdateOrder, update.order, default.order, "unrecognized update order {}"),
    )


def _restart(policy: swarm_types.Restart) -> RestartPolicy:
    default = RestartPolicy()
    return RestartPolicy(
        condition=_parse_enum(RestartCondition, policy.condition, default.condition, 'invalid RestartCondition: "{}"'),
        delay_ns=default.delay_ns if policy.delay is None else Duration(policy.delay),
        max_attempts=policy.max_attempts,
        window_ns=Duration(policy.window),
    )


def _placement(placement: swarm_types.Placement) -> Placement:
    for text in placement.constraints:
        constraints.parse(text)
    return Placement(
        constraints=placement.constraints,  # keep the client's spelling, which it uses to remove a constraint
        spread=tuple(one.spread.spread_descriptor for one in placement.preferences),
        max_per_node=placement.max_replicas,
    )


def _platform(platforms: Sequence[swarm_types.Platform]) -> str:
    """Return the platform that a service requires, or "" for any. The Docker CLI lists all platforms of a multi-platform image,
    and then the task may be placed on any node.
    """
    if len(platforms) != 1:
        return ""
    return f"{platforms[0].os}/{platforms[0].architecture}".rstrip("/")


def _resources(amounts: swarm_types.Amounts) -> Resources:
    if min(amounts.nano_cpus, amounts.memory_bytes, amounts.pids) < 0:
        raise bad_request("resources cannot be negative")
    counted = [one.discrete_resource_spec for one in amounts.generic_resources if one.discrete_resource_spec is not None]
    named = [one.named_resource_spec for one in amounts.generic_resources if one.named_resource_spec is not None]
    generic = tuple(
        GenericResource(
            kind=kind,
            amount=sum(one.value for one in counted if one.kind == kind),
            names=tuple(dict.fromkeys(one.value for one in named if one.kind == kind)),
        )
        for kind in dict.fromkeys([*(one.kind for one in counted), *(one.kind for one in named)])
    )
    return Resources(nano_cpus=amounts.nano_cpus, memory_bytes=amounts.memory_bytes, pids=amounts.pids, generic=generic)


def _port(port: swarm_types.Port) -> Port:
    if not 0 < port.target_port <= PORT_MAX or not 0 <= port.published_port <= PORT_MAX:
        raise bad_request(f"ports must be between 1 and {PORT_MAX}")
    if port.protocol not in ("tcp", "udp", "sctp"):
        raise bad_request(f'invalid protocol "{port.protocol}": must be one of tcp, udp, sctp')
    mode = _parse_enum(PublishMode, port.publish_mode, PublishMode.INGRESS, 'invalid publish mode "{}"')
    return Port(target=port.target_port, published=port.published_port, protocol=port.protocol, mode=mode)


def _attachment(view: View, data: swarm_types.Attachment) -> NetworkAttachment:
    name = data.target
    if (ingress := ingress_network(view)) is not None and name in (ingress.name, ingress.id):
        raise invalid_argument(f'Service cannot be explicitly attached to the ingress network "{ingress.name}"')
    if name not in PREDEFINED:
        name = find_one(view.networks.values(), data.target, "network", lambda row: row.id, lambda row: row.name).name
    return NetworkAttachment(network=name, aliases=data.aliases, driver_options=pairs(data.driver_opts))


def _container(view: View, data: swarm_types.Container, platform: str) -> ContainerSpec:
    try:
        shorthand.image(data.image)
    except StackdError as error:
        reason = f'"{data.image}" is not a valid repository/tag' if data.image else "image reference must be provided"
        raise invalid_argument(f"ContainerSpec: {reason}: {error.hint}") from error
    default = ContainerSpec(image=data.image)
    credentials = data.privileges.credential_spec
    return ContainerSpec(
        image=data.image,
        platform=platform,
        entrypoint=data.command or None,
        command=data.args or None,
        env=data.env,
        working_dir=data.dir,
        user=data.user,
        hostname=data.hostname,
        labels=pairs(data.labels),
        healthcheck=_healthcheck(data.healthcheck),
        stop_signal=data.stop_signal,
        stop_grace_ns=default.stop_grace_ns if data.stop_grace_period is None else Duration(data.stop_grace_period),
        mounts=tuple(map(_mount, data.mounts)),
        configs=_files(view, ExternalKind.CONFIG, [(one.config_id, one.config_name, one.file) for one in data.configs]),
        secrets=_files(view, ExternalKind.SECRET, [(one.secret_id, one.secret_name, one.file) for one in data.secrets]),
        tty=data.tty,
        stdin_open=data.open_stdin,
        read_only=data.read_only,
        init=data.init or None,  # the Docker CLI sends false when the option is unset
        groups=data.groups,
        cap_add=data.capability_add,
        cap_drop=data.capability_drop,
        sysctls=pairs(data.sysctls),
        ulimits=tuple(Ulimit(name=one.name, soft=one.soft, hard=one.hard) for one in data.ulimits),
        oom_score_adj=data.oom_score_adj,
        hosts=data.hosts,
        dns_servers=data.dns.nameservers,
        dns_search=data.dns.search,
        dns_options=data.dns.options,
        isolation="" if data.isolation == "default" else data.isolation,
        credentials=CredentialSpec(file=credentials.file, registry=credentials.registry, config=credentials.config)
        if credentials is not None
        else None,
        security_options=options_of(data.privileges),
    )


def _healthcheck(data: swarm_types.Healthcheck | None) -> Healthcheck | None:
    if data is None or data == swarm_types.Healthcheck():
        return None
    return Healthcheck(
        test=data.test,
        interval_ns=Duration(data.interval),
        timeout_ns=Duration(data.timeout),
        start_period_ns=Duration(data.start_period),
        start_interval_ns=Duration(data.start_interval),
        retries=data.retries,
    )


def _mount(data: swarm_types.Mount) -> Mount:
    kind = _parse_enum(MountType, data.type, MountType.BIND, 'invalid MountType: "{}"')
    if not posixpath.isabs(data.target):
        raise bad_request(f'invalid mount target "{data.target}": must be an absolute path')
    if kind is MountType.BIND and not posixpath.isabs(data.source):
        raise bad_request(f'invalid bind mount source "{data.source}": must be an absolute path')
    volume = data.volume_options
    return Mount(
        type=kind,
        target=data.target,
        source=data.source,
        read_only=data.read_only,
        no_copy=volume.no_copy,
        size_bytes=data.tmpfs_options.size_bytes,
        driver=volume.driver_config.name,
        driver_options=pairs(volume.driver_config.options),
        labels=pairs(volume.labels),
        propagation=data.bind_options.propagation,
        consistency=data.consistency,
        subpath=volume.subpath,
        tmpfs_mode=data.tmpfs_options.mode,
        create_host_path=data.bind_options.create_mountpoint,
    )


def _files(
    view: View, kind: ExternalKind, data: Iterable[tuple[str, str, swarm_types.TargetFile | None]]
) -> tuple[FileRef, ...]:
    """Resolve a service's config or secret references, given as (ID, name, target file), to mounts of their current content. A
    reference without a target file is a Windows credential spec, and is skipped.
    """
    folder, found = SECRETS_FOLDER if kind is ExternalKind.SECRET else "/", []
    present: Sequence[Any] = [*(view.secrets if kind is ExternalKind.SECRET else view.configs).values()]
    for item, name, file in data:
        if file is None:
            continue
        try:
            row = find_one(present, item or name, str(kind), lambda row: row.id, lambda row: row.name)
        except HttpError as error:
            raise invalid_argument(f"{kind} not found: {name or item}" if error.status == 404 else error.text) from None
        target = posixpath.join(folder, file.name or row.name)
        digest = BlobDigest(row.digest)
        found.append(
            FileRef(
                source=row.name, target=target, uid=file.uid, gid=file.gid, mode=file.mode, digest=digest, template=row.template
            )
        )
    return tuple(found)


def parse_network_spec(data: dict[str, Any]) -> tuple[NetworkSpec, str]:
    """Parse Docker's JSON network spec, and return it with the name of its stack. Raises HttpError."""
    given = convert_json({"Id": "", **data}, swarm_types.Network)
    config_from = data.get("ConfigFrom") or {}
    if not isinstance(config_from, dict):
        raise bad_request("invalid request: ConfigFrom must be a JSON object")
    if data.get("ConfigOnly") or config_from.get("Network"):
        raise bad_request("cluster networks cannot take their configuration from a config-only network")
    if given.name in PREDEFINED:
        raise network_exists(given.name)
    labels = dict(given.labels)
    spec = NetworkSpec(
        name=given.name,
        driver=given.driver or "overlay",
        driver_options=pairs(given.options),
        internal=given.internal,
        attachable=given.attachable,
        ipv6=given.enable_ipv6,
        ipam_driver="" if given.ipam.driver == "default" else given.ipam.driver,
        ipam_options=pairs(given.ipam.options),
        pools=tuple(Pool(subnet=one.subnet, gateway=one.gateway, ip_range=one.ip_range) for one in given.ipam.config),
        labels=pairs({key: value for key, value in labels.items() if key != NAMESPACE_LABEL}),
    )
    return spec, labels.get(NAMESPACE_LABEL, "")
