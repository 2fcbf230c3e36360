"""Conversion of service specs to Docker's JSON; the inverse of `spec_from_json`.

Settings that the JSON can't express, such as devices, dependencies and the guarantee that a replica never runs twice, are
omitted. `spec_merge` preserves them through an update.
"""

from __future__ import annotations

from typing import Any, assert_never

from stackd.docker_api.fields import with_stack
from stackd.docker_api.privileges import privileges_body
from stackd.engine.state.view import View
from stackd.spec.docker.body import Body, omit_empty
from stackd.spec.stack import (
    CONTAINER,
    SECRETS_FOLDER,
    ContainerSpec,
    FileRef,
    GenericResource,
    Healthcheck,
    Mount,
    MountType,
    NetworkAttachment,
    Port,
    Resources,
    RestartPolicy,
    ServiceMode,
    ServiceSettings,
    TaskSpec,
    UpdateConfig,
)

_DEFAULT_STOP_GRACE = ContainerSpec(image="").stop_grace_ns


def service_spec(view: View, name: str, stack: str, spec: TaskSpec, settings: ServiceSettings) -> Body:
    """Return stackd's own JSON for a service's `Spec`."""
    updates = {"UpdateConfig": settings.update, "RollbackConfig": settings.rollback}
    task = task_spec(view, spec)
    return {
        "Name": name,
        "Labels": with_stack(settings.labels, stack),
        "TaskTemplate": {**task, "Runtime": "container"},
        **omit_empty(Networks=task.get("Networks")),  # for clients that use the top-level field, as was usual before API 1.44
        "Mode": _mode(settings),
        **{key: _update(update) for key, update in updates.items() if update != UpdateConfig()},
        "EndpointSpec": endpoint_spec(spec, settings),
    }


def endpoint_spec(spec: TaskSpec, settings: ServiceSettings) -> Body:
    return omit_empty(Mode=str(settings.endpoint_mode), Ports=[port_body(port) for port in spec.ports])


def port_body(port: Port) -> Body:
    return omit_empty(Protocol=port.protocol, TargetPort=port.target, PublishedPort=port.published, PublishMode=str(port.mode))


def task_spec(view: View, spec: TaskSpec) -> Body:
    placement = spec.placement
    usual = spec.restart == RestartPolicy()
    return {
        "ContainerSpec": _container(view, spec.container, by_docker=spec.executor == CONTAINER),
        "Resources": {"Limits": resources_body(spec.limits), "Reservations": resources_body(spec.reservations)},
        **({} if usual else {"RestartPolicy": _restart(spec.restart)}),
        "Placement": omit_empty(
            Constraints=list(placement.constraints),
            Preferences=[{"Spread": {"SpreadDescriptor": label}} for label in placement.spread],
            MaxReplicas=placement.max_per_node,
            Platforms=_platforms(spec.container.platform),
        ),
        **omit_empty(
            Networks=[_network(view, one) for one in spec.networks],
            LogDriver=omit_empty(Name=spec.log.name, Options=dict(spec.log.options) or None) if spec.log is not None else None,
        ),
        "ForceUpdate": spec.force,
    }


def _platforms(text: str) -> list[Body]:
    """Convert a platform such as `linux/arm64` to Docker's `Platforms` list."""
    system, _, rest = text.partition("/")
    return [omit_empty(Architecture=rest.partition("/")[0], OS=system)] if text else []


def resources_body(resources: Resources) -> Body:
    return omit_empty(
        NanoCPUs=resources.nano_cpus,
        MemoryBytes=resources.memory_bytes,
        Pids=resources.pids,
        GenericResources=[one for resource in resources.generic for one in _generic(resource)],
    )


def _generic(resource: GenericResource) -> list[Body]:
    named = [{"NamedResourceSpec": {"Kind": resource.kind, "Value": name}} for name in resource.names]
    counted = {"DiscreteResourceSpec": {"Kind": resource.kind, "Value": resource.amount}}
    return [counted, *named] if resource.amount or not named else named


def _mode(settings: ServiceSettings) -> Body:
    match settings.mode:
        case ServiceMode.REPLICATED:
            return {"Replicated": {"Replicas": settings.replicas}}
        case ServiceMode.GLOBAL:
            return {"Global": {}}
        case ServiceMode.REPLICATED_JOB:
            at_once = settings.max_concurrent or settings.replicas
            return {"ReplicatedJob": {"MaxConcurrent": at_once, "TotalCompletions": settings.replicas}}
        case ServiceMode.GLOBAL_JOB:
            return {"GlobalJob": {}}
        case other:
            assert_never(other)


def _update(update: UpdateConfig) -> Body:
    return {
        **omit_empty(Delay=update.delay_ns, FailureAction=str(update.failure_action), Monitor=update.monitor_ns),
        "Parallelism": update.parallelism,
        "MaxFailureRatio": update.max_failure_ratio,
        "Order": str(update.order),
    }


def _restart(policy: RestartPolicy) -> Body:
    return {
        "Condition": str(policy.condition),
        "Delay": policy.delay_ns,
        "MaxAttempts": policy.max_attempts,
        **omit_empty(Window=policy.window_ns),
    }


def _network(view: View, attachment: NetworkAttachment) -> Body:
    network = view.networks.get(attachment.network)
    target = network.id if network is not None else attachment.network
    return omit_empty(Target=target, Aliases=list(attachment.aliases), DriverOpts=dict(attachment.driver_options) or None)


def _container(view: View, container: ContainerSpec, *, by_docker: bool) -> Body:
    """Return the `ContainerSpec` JSON. `by_docker` means that a Docker client created the service; such clients always set
    `Init`.
    """
    body = omit_empty(
        Image=container.image,
        Labels=dict(container.labels) or None,
        Command=list(container.entrypoint or ()),
        Args=list(container.command or ()),
        Hostname=container.hostname,
        Env=list(container.env),
        Dir=container.working_dir,
        User=container.user,
        Groups=list(container.groups),
        StopSignal=container.stop_signal,
        TTY=container.tty,
        OpenStdin=container.stdin_open,
        ReadOnly=container.read_only,
        Mounts=[_mount(mount) for mount in container.mounts],
        Healthcheck=_healthcheck(container.healthcheck) if container.healthcheck is not None else None,
        Hosts=list(container.hosts),
        Secrets=[_file(view.secrets.get(ref.source), ref, "Secret") for ref in container.secrets],
        Configs=[_file(view.configs.get(ref.source), ref, "Config") for ref in container.configs],
        Sysctls=dict(container.sysctls) or None,
        CapabilityAdd=list(container.cap_add),
        CapabilityDrop=list(container.cap_drop),
        Ulimits=[{"Name": limit.name, "Hard": limit.hard, "Soft": limit.soft} for limit in container.ulimits],
        OomScoreAdj=container.oom_score_adj,
    )
    body["DNSConfig"] = omit_empty(
        Nameservers=list(container.dns_servers), Search=list(container.dns_search), Options=list(container.dns_options)
    )
    body["Isolation"] = container.isolation or "default"
    if by_docker or container.init is not None:
        body["Init"] = bool(container.init)
    if container.stop_grace_ns != _DEFAULT_STOP_GRACE:
        body["StopGracePeriod"] = container.stop_grace_ns
    return {**body, **omit_empty(Privileges=privileges_body(container))}


def _healthcheck(check: Healthcheck) -> Body:
    return omit_empty(
        Test=list(check.test),
        Interval=check.interval_ns,
        Timeout=check.timeout_ns,
        StartPeriod=check.start_period_ns,
        StartInterval=check.start_interval_ns,
        Retries=check.retries,
    )


def _file(row: Any, ref: FileRef, kind: str) -> Body:
    """Return the JSON of a config or secret reference. `row` is the referenced object, or None if it doesn't exist."""
    usual = f"{SECRETS_FOLDER}/" if kind == "Secret" else "/" if ref.target == f"/{ref.source}" else ""
    name = ref.target.removeprefix(usual)
    return {
        "File": {"Name": name, "UID": ref.uid, "GID": ref.gid, "Mode": ref.mode},
        f"{kind}ID": row.id if row is not None else ref.source,
        f"{kind}Name": ref.source,
    }


def _mount(mount: Mount) -> Body:
    body = omit_empty(
        Type=str(mount.type), Source=mount.source, Target=mount.target, ReadOnly=mount.read_only, Consistency=mount.consistency
    )
    match mount.type:
        case MountType.BIND:
            options = omit_empty(Propagation=mount.propagation, CreateMountpoint=mount.create_host_path)
            return {**body, "BindOptions": options} if options else body
        case MountType.VOLUME:
            driver = omit_empty(Name=mount.driver, Options=dict(mount.driver_options) or None)
            labels = dict(mount.labels) or None
            options = omit_empty(NoCopy=mount.no_copy, Labels=labels, DriverConfig=driver or None, Subpath=mount.subpath)
            return {**body, "VolumeOptions": options} if options else body
        case MountType.TMPFS:
            options = omit_empty(SizeBytes=mount.size_bytes, Mode=mount.tmpfs_mode)
            return {**body, "TmpfsOptions": options} if options else body
        case _:
            return body
