"""Conversion of Docker's service and network specs to stackd's records; the inverse of `spec_to_json`.

Unsupported settings are rejected, never ignored. Invalid values are also rejected with a message, because they would only make
tasks fail.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any

import msgspec

from stackd.base.errors import StackdError
from stackd.base.ids import BlobDigest
from stackd.base.numbers import INT64_MAX, UINT64_MAX
from stackd.base.records import pairs
from stackd.docker_api.errors import invalid_argument
from stackd.docker_api.ingress_network import ingress_network
from stackd.docker_api.privileges import options_of
from stackd.docker_api.refusals import network_exists
from stackd.docker_api.request import find_one
from stackd.engine.state.networks.properties import PREDEFINED
from stackd.engine.state.view import View
from stackd.http.messages import HttpError
from stackd.spec.docker import swarm
from stackd.spec.docker.api_object import ApiObject, from_json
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
from stackd.spec.syntax import constraints, shorthand
from stackd.takeover import swarm_types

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
    sent: swarm.ServiceSpec = field(compare=False)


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


def convert_json[T: ApiObject](data: dict[str, Any], form: type[T]) -> T:
    """Convert decoded JSON to the struct type `form`. Raises HttpError(400)."""
    try:
        return from_json(data, form)
    except msgspec.ValidationError as error:
        raise bad_request(f"invalid request: {error}") from error


def parse_service_spec(view: View, data: dict[str, Any]) -> ParsedService:
    """Parse Docker's JSON service spec. Raises HttpError, or StackdError for an invalid value such as a constraint."""
    given = convert_json({"Name": "", **data}, swarm.ServiceSpec)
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
    spec = task.to_record(
        TaskSpec,
        container=_container(view, task.container_spec, _platform(task.placement.platforms)),
        limits=_resources(task.resources.limits),
        reservations=_resources(task.resources.reservations),
        restart=_restart(task.restart_policy),
        placement=_placement(task.placement),
        ports=tuple(_port(port) for port in given.endpoint_spec.ports),
        networks=tuple(_attachment(view, one) for one in (given.networks if task.networks is msgspec.UNSET else task.networks)),
        executor=CONTAINER,  # Docker clients expect the image to run, even on a node without Docker
        log=task.log_driver and task.log_driver.to_record(LogDriver),
    )
    return ParsedService(given.name, stack, spec, _settings(given, labels), given)


def _settings(given: swarm.ServiceSpec, labels: dict[str, str]) -> ServiceSettings:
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


def _mode(mode: swarm.Mode) -> tuple[ServiceMode, int, int]:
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
    return ServiceMode.REPLICATED, mode.replicated.count if mode.replicated is not None else 1, 0


def _parse_enum[W: (EndpointMode, FailureAction, MountType, PublishMode, RestartCondition, UpdateOrder)](
    kind: type[W], text: str, default: W, message: str
) -> W:
    """Parse an enum value. `message` is the error for an unknown one, with `{}` in its place."""
    try:
        return kind(text) if text else default
    except ValueError:
        raise bad_request(f"{message.format(text)}: must be one of {', '.join(kind)}") from None


def _update(update: swarm.Update | None) -> UpdateConfig:
    default = UpdateConfig()
    if update is None:
        return default
    for name, value in {"parallelism": update.parallelism, "delay": update.delay, "monitor": update.monitor}.items():
        if value < 0:
            raise invalid_argument(f"TaskSpec: update-{name} cannot be negative")
    if not 0 <= (update.max_failure_ratio or 0) <= 1:
        raise invalid_argument("TaskSpec: update-maxfailureratio cannot be less than 0 or bigger than 1")
    return update.to_record(
        UpdateConfig,
        failure_action=_parse_enum(
            FailureAction, update.failure_action, default.failure_action, "unrecognized update failure action {}"
        ),
        monitor_ns=update.monitor or default.monitor_ns,
        order=_parse_enum(UpdateOrder, update.order, default.order, "unrecognized update order {}"),
    )


def _restart(policy: swarm.Restart) -> RestartPolicy:
    condition = _parse_enum(RestartCondition, policy.condition, RestartPolicy().condition, 'invalid RestartCondition: "{}"')
    return policy.to_record(RestartPolicy, condition=condition)


def _placement(placement: swarm.Placement) -> Placement:
    for text in placement.constraints:
        constraints.parse(text)  # the client's spelling is stored, because it removes a constraint by that
    return placement.to_record(Placement, spread=tuple(one.spread.spread_descriptor for one in placement.preferences))


def _platform(platforms: Sequence[swarm.Platform]) -> str:
    """Return the platform that a service requires, or "" for any. The Docker CLI lists all platforms of a multi-platform image,
    and then the task may be placed on any node.
    """
    if len(platforms) != 1:
        return ""
    return f"{platforms[0].os}/{platforms[0].architecture}".rstrip("/")


def _resources(amounts: swarm.Amounts) -> Resources:
    if min(amounts.nano_cpus, amounts.memory_bytes, amounts.pids) < 0:
        raise bad_request("resources cannot be negative")
    counted = [one.discrete for one in amounts.generic_resources if one.discrete is not None]
    named = [one.named for one in amounts.generic_resources if one.named is not None]
    generic = tuple(
        GenericResource(
            kind=kind,
            amount=sum(one.value or 0 for one in counted if one.kind == kind),
            names=tuple(dict.fromkeys(one.value for one in named if one.kind == kind)),
        )
        for kind in dict.fromkeys([*(one.kind for one in counted), *(one.kind for one in named)])
    )
    return amounts.to_record(Resources, generic=generic)


def _port(port: swarm.Port) -> Port:
    if not 0 < port.target_port <= PORT_MAX or not 0 <= port.published_port <= PORT_MAX:
        raise bad_request(f"ports must be between 1 and {PORT_MAX}")
    if port.protocol not in ("tcp", "udp", "sctp"):
        raise bad_request(f'invalid protocol "{port.protocol}": must be one of tcp, udp, sctp')
    mode = _parse_enum(PublishMode, port.publish_mode, PublishMode.INGRESS, 'invalid publish mode "{}"')
    return port.to_record(Port, mode=mode)


def _attachment(view: View, data: swarm.Attachment) -> NetworkAttachment:
    name = data.target
    if (ingress := ingress_network(view)) is not None and name in (ingress.name, ingress.id):
        raise invalid_argument(f'Service cannot be explicitly attached to the ingress network "{ingress.name}"')
    if name not in PREDEFINED:
        name = find_one(view.networks.values(), data.target, "network", lambda row: row.id, lambda row: row.name).name
    return data.to_record(NetworkAttachment, network=name)


def _container(view: View, data: swarm.Container, platform: str) -> ContainerSpec:
    try:
        shorthand.image(data.image)
    except StackdError as error:
        reason = f'"{data.image}" is not a valid repository/tag' if data.image else "image reference must be provided"
        raise invalid_argument(f"ContainerSpec: {reason}: {error.hint}") from error
    check, credentials = data.healthcheck, data.privileges.credential_spec
    return data.to_record(
        ContainerSpec,
        data.dns,
        platform=platform,
        entrypoint=data.command or None,
        command=data.args or None,
        healthcheck=check.to_record(Healthcheck) if check and check != swarm.Healthcheck() else None,
        mounts=tuple(map(_mount, data.mounts)),
        configs=_files(view, ExternalKind.CONFIG, data.configs),
        secrets=_files(view, ExternalKind.SECRET, data.secrets),
        init=data.init or None,  # the Docker CLI sends false when the option is unset
        ulimits=tuple(one.to_record(Ulimit) for one in data.ulimits),
        isolation="" if data.isolation == "default" else data.isolation,
        credentials=credentials and credentials.to_record(CredentialSpec),
        security_options=options_of(data.privileges),
    )


def _mount(data: swarm.Mount) -> Mount:
    kind = _parse_enum(MountType, data.type, MountType.BIND, 'invalid MountType: "{}"')
    if not posixpath.isabs(data.target):
        raise bad_request(f'invalid mount target "{data.target}": must be an absolute path')
    if kind is MountType.BIND and not posixpath.isabs(data.source):
        raise bad_request(f'invalid bind mount source "{data.source}": must be an absolute path')
    options, driver = (data.bind_options, data.volume_options, data.tmpfs_options), data.volume_options.driver_config
    return data.to_record(Mount, *options, type=kind, driver=driver.name, driver_options=pairs(driver.options))


def _files(view: View, kind: ExternalKind, data: Iterable[swarm.ConfigUse | swarm.SecretUse]) -> tuple[FileRef, ...]:
    """Resolve a service's config or secret references to mounts of their current content. A
    reference without a target file is a Windows credential spec, and is skipped.
    """
    folder, found = SECRETS_FOLDER if kind is ExternalKind.SECRET else "/", []
    present: Sequence[Any] = [*(view.secrets if kind is ExternalKind.SECRET else view.configs).values()]
    for use in data:
        if use.file is None:
            continue
        try:
            row = find_one(present, use.id or use.name, str(kind), lambda row: row.id, lambda row: row.name)
        except HttpError as error:
            raise invalid_argument(f"{kind} not found: {use.name or use.id}" if error.status == 404 else error.text) from None
        target = posixpath.join(folder, use.file.name or row.name)
        digest = BlobDigest(row.digest)
        found.append(use.file.to_record(FileRef, source=row.name, target=target, digest=digest, template=row.template))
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
