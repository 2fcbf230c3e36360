"""Converts a Swarm service spec to a stack file service. This is the inverse of `spec.docker.service`.

Short syntax is used wherever the Docker CLI treats it the same.
"""

from __future__ import annotations

from collections.abc import Sequence

from stackd.base.formatting import format_exact_size
from stackd.base.time import SECOND, Duration
from stackd.spec.docker.api_object import ApiObject, Key, marked_fields
from stackd.spec.docker.body import IMAGE_LABEL
from stackd.spec.docker.swarm import (
    Amounts,
    Attachment,
    Container,
    Healthcheck,
    Mode,
    Mount,
    Port,
    Restart,
    ServiceSpec,
    Update,
)
from stackd.spec.resolve.references import DEFAULT_NETWORK
from stackd.spec.stack import ServiceMode
from stackd.spec.syntax.durations import duration_text
from stackd.takeover.objects import StackObjects
from stackd.takeover.result import Body, Note, non_empty

_FIRST_KEYS = (
    *("image", "hostname", "user", "group_add", "entrypoint", "command", "working_dir", "environment", "labels", "tty"),
    *("stdin_open", "read_only", "init", "stop_signal", "stop_grace_period", "cap_add", "cap_drop", "sysctls", "ulimits"),
    "oom_score_adj",
)
"""The keys with which an imported service begins, in the order in which they are written."""


def service_body(key: str, spec: ServiceSpec, container: Container, objects: StackObjects) -> Body:
    """Convert a Swarm service to its stack file definition. Its networks, volumes, configs, secrets and import notes are added
    to `objects`.
    """
    task = spec.task_template
    converted = dict(
        image=_image(spec, container, objects),
        environment=environment_of(container.env),
        labels=objects.own_labels(container.labels),
        stop_grace_period=_grace(container.stop_grace_period),
        ulimits={limit.name: {"soft": limit.soft, "hard": limit.hard} for limit in container.ulimits},
        credential_spec=_credentials(spec.name, container, objects),
        extra_hosts=[
            f"{name}:{address}" for address, *names in filter(None, map(str.split, container.hosts)) for name in names
        ],
        **_keys(container.dns),
        logging=None if task.log_driver is None else _keys(task.log_driver),
        healthcheck=None if container.healthcheck is None else _keys(container.healthcheck),
        volumes=[_mount(mount, objects) for mount in container.mounts],
        configs=[objects.config(use) for use in container.configs if use.file is not None],
        secrets=[objects.secret(use) for use in container.secrets if use.file is not None],
        ports=[_port(port) for port in spec.endpoint_spec.ports],
        networks=_networks(key, spec, task.networks or spec.networks, objects),
        deploy=_deploy(spec, objects),
    )
    return non_empty(**dict.fromkeys(_FIRST_KEYS) | _keys(container) | converted)


def _keys(source: ApiObject) -> Body:
    """Return the stack file keys for the `Key` fields of an object, except those that have Swarm's default."""
    found = {}
    for name, key, field in marked_fields(type(source), Key):
        if (value := getattr(source, name)) != field.default and value != field.returned and value != {}:
            found[key] = duration_text(value) if field.form is Duration else list(value) if isinstance(value, tuple) else value
    return found


def environment_of(env: Sequence[str]) -> Body | list[str]:
    """Convert NAME=VALUE strings to a stack file's `environment` mapping. If any variable is a bare NAME without `=`, return a
    list instead, because NAME with an empty value would mean something else in a mapping.
    """
    if any("=" not in one for one in env):
        return list(env)
    return {name: value for name, _, value in (one.partition("=") for one in env)}


def healthcheck_body(check: Healthcheck) -> Body:
    return _keys(check)


def tagged(image: str) -> str:
    """Strip the digest from an image reference, and add `:latest` if it has no tag."""
    image = image.partition("@")[0]
    return image if ":" in image.rpartition("/")[2] else f"{image}:latest"


def _image(spec: ServiceSpec, container: Container, objects: StackObjects) -> str:
    """Return the image to write when importing a Swarm service: the one from its original stack file, which Swarm keeps in a
    label, or the running image if they differ. Differences and dropped digests are noted in `objects`.
    """
    written, _, digest = container.image.partition("@")
    declared = spec.labels.get(IMAGE_LABEL, "")
    if declared and tagged(declared) != tagged(written):
        message = f"runs {written}, but its stack file specified {declared}; the running image was imported"
        objects.notes.append(
            Note(f"service {spec.name}", message, "change the image in the generated stack file if the running one is wrong")
        )
    elif declared:
        written = declared
    if digest and "@" not in written:
        message = f"{written} runs as {digest[:19]}; the tag may now point to a different image"
        objects.notes.append(Note(f"image {written}", message, f"to pin this image, use image: {written}@{digest}"))
    return written


def _credentials(name: str, container: Container, objects: StackObjects) -> Body | None:
    privileges = container.privileges
    credentials = privileges.credential_spec
    if privileges.selinux is not None or (credentials is not None and credentials.config):
        objects.notes.append(
            Note(
                f"service {name}", "SELinux options, and credential specs that are stored in a Swarm config, were not imported"
            )
        )
    return None if credentials is None else non_empty(file=credentials.file, registry=credentials.registry)


def _grace(nanoseconds: int | None) -> str | None:
    """Format `stop_grace_period`, or return None for the default of 10 s, which Docker Engine reports even if unset."""
    return None if nanoseconds in (None, 10 * SECOND) else duration_text(nanoseconds or 0)


def _mount(mount: Mount, objects: StackObjects) -> Body | str:
    source = objects.volume(mount) if mount.type == "volume" and mount.source else mount.source
    body = non_empty(
        type=mount.type,
        source=source,
        target=mount.target,
        read_only=mount.read_only or None,
        consistency=mount.consistency if mount.consistency != "default" else None,
        volume=_keys(mount.volume_options),
        bind=non_empty(propagation=mount.bind_options.propagation),
        tmpfs=_keys(mount.tmpfs_options),
    )
    is_short = mount.type in ("volume", "bind") and source and body.keys() <= {"type", "source", "target", "read_only"}
    if is_short and ":" not in source + mount.target:
        return f"{source}:{mount.target}{':ro' if mount.read_only else ''}"
    return body


def _port(port: Port) -> Body | str:
    if port.publish_mode == "ingress":
        published = f"{port.published_port}:" if port.published_port else ""
        return f"{published}{port.target_port}{'' if port.protocol == 'tcp' else f'/{port.protocol}'}"
    return non_empty(
        target=port.target_port, published=port.published_port or None, protocol=port.protocol, mode=port.publish_mode
    )


def _networks(
    service: str, spec: ServiceSpec, attachments: Sequence[Attachment], objects: StackObjects
) -> Body | list[str] | None:
    """Return the service's networks: a list if they have no options, or None if it uses only the default network.

    The service's own name is an implicit alias and is omitted.
    """
    found: Body = {}
    for one in attachments:
        key = objects.network(one.target)
        if key is None:
            message = f"its network {one.target} no longer exists and was skipped"
            objects.notes.append(Note(f"service {spec.name}", message))
            continue
        found[key] = (
            non_empty(aliases=[alias for alias in one.aliases if alias != service], driver_opts=one.driver_opts) or None
        )
    if any(found.values()):
        return found
    return None if list(found) == [DEFAULT_NETWORK] else list(found)


def _deploy(spec: ServiceSpec, objects: StackObjects) -> Body:
    task = spec.task_template
    placement, resources = task.placement, task.resources
    return non_empty(
        **_mode(spec.mode),
        endpoint_mode=spec.endpoint_spec.mode if spec.endpoint_spec.mode != "vip" else None,
        labels=objects.own_labels(spec.labels),
        placement=non_empty(
            constraints=list(placement.constraints),
            preferences=[{"spread": one.spread.spread_descriptor} for one in placement.preferences],
            max_replicas_per_node=placement.max_replicas or None,
        ),
        resources=non_empty(limits=_amounts(resources.limits), reservations=_amounts(resources.reservations)),
        restart_policy=_restart(task.restart_policy),
        update_config=_update(spec.update_config),
        rollback_config=_update(spec.rollback_config),
    )


def _mode(mode: Mode) -> Body:
    if mode.global_ is not None:
        return {"mode": str(ServiceMode.GLOBAL)}
    if mode.global_job is not None:
        return {"mode": str(ServiceMode.GLOBAL_JOB)}
    if mode.replicated_job is not None:
        return {
            "mode": str(ServiceMode.REPLICATED_JOB),
            "replicas": 1 if (total := mode.replicated_job.total_completions) is None else total,
        }
    replicas = 1 if mode.replicated is None else mode.replicated.count
    return {} if replicas == 1 else {"replicas": replicas}


def _amounts(amounts: Amounts) -> Body:
    discrete = [one.discrete for one in amounts.generic_resources]
    return non_empty(
        cpus=cpus_text(amounts.nano_cpus),
        memory=format_exact_size(amounts.memory_bytes),
        pids=amounts.pids or None,
        generic_resources=[
            {"discrete_resource_spec": {"kind": one.kind, "value": one.value or 0}} for one in discrete if one is not None
        ],
    )


def cpus_text(nano_cpus: int) -> str | None:
    return f"{nano_cpus / SECOND:.9f}".rstrip("0").rstrip(".") if nano_cpus else None


def _restart(policy: Restart) -> Body:
    return non_empty(
        condition=policy.condition if policy.condition != "any" else None,
        delay=None if policy.delay in (None, 5 * SECOND) else duration_text(policy.delay or 0),
        max_attempts=policy.max_attempts or None,
        window=duration_text(policy.window) if policy.window else None,
    )


def _update(update: Update | None) -> Body | None:
    if update is None:
        return None
    body = non_empty(
        parallelism=update.parallelism,
        delay=duration_text(update.delay) if update.delay else None,
        order=update.order if update.order != "stop-first" else None,
        failure_action=update.failure_action if update.failure_action != "pause" else None,
        monitor=duration_text(update.monitor) if update.monitor not in (0, 5 * SECOND) else None,
        max_failure_ratio=update.max_failure_ratio or None,
    )
    return None if body == {"parallelism": 1} else body
