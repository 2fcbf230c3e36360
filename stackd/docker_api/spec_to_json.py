"""Conversion of service specs to Docker's JSON; the inverse of `spec_from_json`.

Settings that the JSON can't express, such as devices, dependencies and the guarantee that a replica never runs twice, are
omitted. `spec_merge` preserves them through an update.
"""

from __future__ import annotations

from msgspec import UNSET

from stackd.docker_api.fields import with_stack
from stackd.docker_api.privileges import privileges_of
from stackd.engine.state.view import View
from stackd.spec.docker import swarm
from stackd.spec.docker.api_object import absent
from stackd.spec.docker.body import Body
from stackd.spec.stack import (
    CONTAINER,
    SECRETS_FOLDER,
    ContainerSpec,
    FileRef,
    Mount,
    MountType,
    NetworkAttachment,
    Resources,
    RestartPolicy,
    ServiceSettings,
    TaskSpec,
    UpdateConfig,
)

DEFAULT_STOP_GRACE = ContainerSpec(image="").stop_grace_ns


def service_spec(view: View, name: str, stack: str, spec: TaskSpec, settings: ServiceSettings) -> Body:
    """Return stackd's own JSON for a service's `Spec`."""
    task = _task(view, spec, runtime="container")
    return swarm.ServiceSpec(
        name=name,
        labels=with_stack(settings.labels, stack),
        task_template=task,
        mode=swarm.Mode.of(settings.mode, settings.replicas, settings.max_concurrent),
        update_config=_update(settings.update),
        rollback_config=_update(settings.rollback),
        networks=task.networks or (),
        endpoint_spec=endpoint_spec(spec, settings),
    ).to_json()


def task_spec(view: View, spec: TaskSpec) -> Body:
    return _task(view, spec, runtime="").to_json()


def resources_body(resources: Resources) -> Body:
    return _amounts(swarm.Amounts, resources).to_json()


def endpoint_spec(spec: TaskSpec, settings: ServiceSettings) -> swarm.Endpoint:
    return swarm.Endpoint(settings.endpoint_mode, tuple(map(swarm.Port.of_record, spec.ports)))


def restart_policy(policy: RestartPolicy) -> swarm.Restart:
    return swarm.Restart.of_record(policy, window=policy.window_ns or UNSET)


def _update(update: UpdateConfig) -> swarm.Update | None:
    return None if update == UpdateConfig() else swarm.Update.of_record(update)


def _task(view: View, spec: TaskSpec, runtime: str) -> swarm.Task:
    return swarm.Task.of_record(
        spec,
        container_spec=_container(view, spec.container, by_docker=spec.executor == CONTAINER),
        resources=swarm.Resources(_amounts(swarm.Amounts, spec.limits), _amounts(swarm.Reservations, spec.reservations)),
        restart_policy=absent(swarm.Restart) if spec.restart == RestartPolicy() else restart_policy(spec.restart),
        placement=swarm.Placement.of_record(
            spec.placement,
            preferences=tuple(swarm.Preference(swarm.Spread(label)) for label in spec.placement.spread),
            platforms=_platforms(spec.container.platform),
        ),
        networks=tuple(_network(view, one) for one in spec.networks) or UNSET,
        log_driver=spec.log and swarm.Driver.of_record(spec.log),
        runtime=runtime,
    )


def _platforms(text: str) -> tuple[swarm.Platform, ...]:
    """Convert a platform such as `linux/arm64` to Docker's list of platforms."""
    system, _, rest = text.partition("/")
    return (swarm.Platform(architecture=rest.partition("/")[0], os=system),) if text else ()


def _amounts[A: swarm.Amounts](kind: type[A], resources: Resources) -> A:
    if resources == Resources():
        return kind()
    generic = []
    for one in resources.generic:
        if one.amount or not one.names:
            generic.append(swarm.Generic(discrete=swarm.Discrete(one.kind, one.amount)))
        generic += [swarm.Generic(named=swarm.Named(one.kind, name)) for name in one.names]
    return kind.of_record(resources, generic_resources=tuple(generic))


def _network(view: View, attachment: NetworkAttachment) -> swarm.Attachment:
    network = view.networks.get(attachment.network)
    return swarm.Attachment.of_record(attachment, target=network.id if network is not None else attachment.network)


def _container(view: View, container: ContainerSpec, *, by_docker: bool) -> swarm.Container:
    """Convert a container. `by_docker` means that a Docker client created the service; such clients always set `Init`."""
    return swarm.Container.of_record(
        container,
        command=container.entrypoint or (),
        args=container.command or (),
        privileges=privileges_of(container),
        init=bool(container.init) if by_docker else container.init,
        mounts=tuple(map(_mount, container.mounts)),
        stop_grace_period=None if container.stop_grace_ns == DEFAULT_STOP_GRACE else container.stop_grace_ns,
        healthcheck=container.healthcheck and swarm.Healthcheck.of_record(container.healthcheck),
        dns=swarm.Dns.of_record(container),
        secrets=tuple(_secret(view, ref) for ref in container.secrets),
        configs=tuple(_config(view, ref) for ref in container.configs),
        isolation=container.isolation or "default",
        ulimits=tuple(map(swarm.Ulimit.of_record, container.ulimits)),
    )


def _secret(view: View, ref: FileRef) -> swarm.SecretUse:
    row, path = view.secrets.get(ref.source), ref.target.removeprefix(f"{SECRETS_FOLDER}/")
    return swarm.SecretUse(file=swarm.TargetFile.of_record(ref, name=path), id=row.id if row else ref.source, name=ref.source)


def _config(view: View, ref: FileRef) -> swarm.ConfigUse:
    row, path = view.configs.get(ref.source), ref.source if ref.target == f"/{ref.source}" else ref.target
    return swarm.ConfigUse(file=swarm.TargetFile.of_record(ref, name=path), id=row.id if row else ref.source, name=ref.source)


def _mount(mount: Mount) -> swarm.Mount:
    match mount.type:
        case MountType.BIND:
            return swarm.Mount.of_record(mount, bind_options=swarm.BindOptions.of_record(mount).unless_empty())
        case MountType.VOLUME:
            driver = swarm.Driver(mount.driver, dict(mount.driver_options)).unless_empty()
            options = swarm.VolumeOptions.of_record(mount, driver_config=driver)
            return swarm.Mount.of_record(mount, volume_options=options.unless_empty())
        case MountType.TMPFS:
            return swarm.Mount.of_record(mount, tmpfs_options=swarm.TmpfsOptions.of_record(mount).unless_empty())
        case _:
            return swarm.Mount.of_record(mount)
