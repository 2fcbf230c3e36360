"""Admission and removal of one-off commands (`stackd run SERVICE COMMAND`), which run once with the settings of a service
(design/services, semantics 7.2).

A one-off command is a triggered job whose only run starts when it is created. It is in its service's stack, but deployments
don't see it (`View.services_of_stack`).
"""

from __future__ import annotations

from msgspec.structs import replace

from stackd.base.ids import ServiceId
from stackd.base.records import Pairs
from stackd.base.time import HOUR, Duration, after
from stackd.engine.admit.commands.services.runs import end_run
from stackd.engine.admit.commands.services.updates import drop_service, existing_spec, store_spec
from stackd.engine.admit.inputs import Applied, ReleaseOneOff, StartOneOff
from stackd.engine.admit.policy.exec_grant import confine_one_off, exec_limit
from stackd.engine.admit.policy.validation import check_service
from stackd.engine.admit.refusal import Refusal, service_of
from stackd.engine.orchestrate.triggered_jobs import current_run
from stackd.engine.slots.canary_state import stable_version, unfinished_canary
from stackd.engine.slots.slots import is_live
from stackd.engine.state.dirty import GLOBAL_MODES, Dirty
from stackd.engine.state.draft import Draft
from stackd.engine.state.images.local_builds import with_local_build
from stackd.engine.state.model import Service
from stackd.engine.state.model.runs import OneOff, Run, Runs
from stackd.engine.state.services.executor_choice import chosen_executor
from stackd.engine.state.sources.ownership import expand_volume_name
from stackd.engine.state.view import View
from stackd.engine.state.volumes.persistent_volumes import persistent_volumes
from stackd.spec.stack import (
    CONTAINER,
    ContainerSpec,
    EndpointMode,
    Healthcheck,
    Lifecycle,
    LogDriver,
    Placement,
    Resources,
    RestartCondition,
    RestartPolicy,
    ServiceMode,
    ServiceSettings,
    TaskSpec,
)
from stackd.spec.stack.run import RunSettings
from stackd.spec.volumes.mount_kinds import HOST_PATHS, mount_kind

RETENTION = HOUR
"""Time for which a finished one-off command is kept, so that its result and log can be read."""

PER_STACK_MAX = 50
"""Maximum number of one-off commands per stack. The oldest finished one makes room for a new one."""

_PROXY_LABELS = ("traefik.", "caddy")


def start_one_off(draft: Draft, dirty: Dirty, given: StartOneOff) -> Applied:
    """Create the job that runs a one-off command. During a canary, it gets the version that the service's replicas run."""
    origin = service_of(draft, given.service)
    if origin.previous is not None and unfinished_canary(draft, origin) is not None:
        origin = replace(stable_version(origin), allowed=origin.previous.allowed)
    _check_request(draft, origin, given)
    _make_room(draft, dirty, origin.stack)
    spec = _one_off_spec(draft, origin, given)
    if unfinished_canary(draft, service_of(draft, given.service)) is None:
        spec = with_local_build(draft, origin, spec, given.build)
    allowed = origin.allowed
    if (limit := exec_limit(draft, given.principal)) is not None:
        spec = confine_one_off(draft, limit, given.principal.name, origin, spec)
        allowed = limit.allowed  # so that the node checks where symbolic links lead
    settings = ServiceSettings(
        mode=ServiceMode.REPLICATED_JOB,
        labels=_without_routes(origin.settings.labels),
        endpoint_mode=EndpointMode.DNSRR,
        run=RunSettings(timeout_ns=Duration(given.timeout_ns)),
    )
    check_service(draft, given.name, spec, settings, origin)
    slot = 0 if origin.settings.mode in GLOBAL_MODES else 1
    job = Service(
        id=ServiceId(draft.new_id()),
        stack=origin.stack,
        name=given.name,
        spec=store_spec(draft, spec),
        settings=settings,
        created_at=draft.now,
        updated_at=draft.now,
        version=draft.next_version,
        spec_version=draft.next_version,
        iteration=1,
        allowed=allowed,
        default_executor=origin.default_executor,
        runs=Runs(current=Run(iteration=1, started_at=draft.now)),
        one_off=OneOff(service=origin.name, slot=slot, is_attached=given.attached, awaits_client=given.attached),
    )
    draft.put(job, "a one-off command")
    dirty.mark([job.id])
    program = (*(given.entrypoint or ()), *given.command)[0]  # the arguments may contain secrets
    draft.event("job.started", job.name, f"one-off run of {program} with the settings of {origin.name}", stack=job.stack)
    return Applied(changed=True, version=job.version)


def _check_request(view: View, origin: Service, given: StartOneOff) -> None:
    if origin.one_off is not None:
        hint = f"run `stackd run {origin.one_off.service} COMMAND`"
        raise Refusal("run.not_job", f"cannot run a command with the settings of {origin.name}: it is a one-off command", hint)
    if view.service_named(given.name) is not None:
        raise Refusal("service.exists", f'service "{given.name}" already exists', "run the command again")
    if not (given.command and given.command[0]):
        raise Refusal("exec.command", "no command was given")
    if any("\0" in text for text in (*given.command, *(given.entrypoint or ()), *given.env, given.user, given.working_dir)):
        raise Refusal("spec.value.form", "cannot run the command: it or one of its options contains a NUL character")
    if not all(entry.find("=") > 0 for entry in given.env):
        raise Refusal(
            "spec.pair.bad", "cannot run the command: an environment variable has no name or no value", "write NAME=VALUE"
        )


def _make_room(draft: Draft, dirty: Dirty, stack: str) -> None:
    present = [job for job in draft.one_offs_of_stack(stack) if not job.removing]
    if len(present) < PER_STACK_MAX:
        return
    finished = [job for job in present if current_run(job) is None]
    if not finished:
        hint = "wait for a one-off command to end, or stop one with `stackd run --stop NAME`"
        raise Refusal("run.too_many", f"cannot run the command: the stack already runs {PER_STACK_MAX} one-off commands", hint)
    drop_service(
        draft, dirty, min(finished, key=lambda job: job.version), "the stack has reached its limit of stored one-off commands"
    )


def _one_off_spec(view: View, origin: Service, given: StartOneOff) -> TaskSpec:
    """Return a service's task spec with another command, and without what belongs to its replicas: ports, host names and
    addresses, health check, restarts, and reserved CPU and memory.
    """
    spec = existing_spec(view, origin.spec)
    runs_image = chosen_executor(origin, spec) == CONTAINER  # a command must not turn it into a process of the host
    return replace(
        spec,
        container=_one_off_container(spec.container, origin, given),
        reservations=Resources(generic=spec.reservations.generic),
        restart=RestartPolicy(condition=RestartCondition.NONE),
        placement=Placement(constraints=(*spec.placement.constraints, *_node_constraint(view, origin, spec))),
        log=LogDriver(name="none") if given.interactive else spec.log,  # viewers must not read a console or a dump
        lifecycle=Lifecycle.SWARM,
        ports=(),
        networks=tuple(replace(network, aliases=(), addresses=()) for network in spec.networks),
        executor=CONTAINER if runs_image else spec.executor,
    )


def _one_off_container(container: ContainerSpec, origin: Service, given: StartOneOff) -> ContainerSpec:
    env = {entry.partition("=")[0]: entry for entry in (*container.env, *given.env)}
    mounts = tuple(
        replace(mount, source=expand_volume_name(mount.source, origin.name, origin.id)) if ".Service" in mount.source else mount
        for mount in container.mounts
    )
    return replace(
        container,
        entrypoint=container.entrypoint if given.entrypoint is None else given.entrypoint,
        command=given.command,
        env=tuple(env.values()),
        user=given.user or container.user,
        working_dir=given.working_dir or container.working_dir,
        labels=_without_routes(container.labels),
        healthcheck=Healthcheck(test=("NONE",)),
        mounts=mounts,
        tty=given.terminal,
        stdin_open=given.interactive,
        attached=given.attached,
    )


def _without_routes(labels: Pairs) -> Pairs:
    return tuple(pair for pair in labels if not pair[0].lower().startswith(_PROXY_LABELS))


def _node_constraint(view: View, origin: Service, spec: TaskSpec) -> tuple[str, ...]:
    """Return a placement constraint that keeps a one-off command on the node of the service's first replica. It is needed only
    for data that the scheduler does not track: a host directory, or a volume that is named after the service.
    """
    has_host_directory = any(mount_kind(mount) in HOST_PATHS for mount in spec.container.mounts)
    volumes = persistent_volumes(spec)
    if not any(".Service" in name for name in volumes) and (volumes or not has_host_directory):
        return ()
    tasks = [task for task in view.tasks_of_service(origin.id) if is_live(task) and task.node_id]
    return (f"node.id == {min(tasks, key=lambda task: (task.slot, task.node_id)).node_id}",) if tasks else ()


def release_one_off(draft: Draft, dirty: Dirty, given: ReleaseOneOff) -> Applied:
    """Allow the task of a one-off command to start, now that its client has attached."""
    job = draft.services.get(given.service)
    if job is None or job.one_off is None or not job.one_off.awaits_client:
        return Applied(changed=False)
    draft.put(replace(job, one_off=replace(job.one_off, awaits_client=False)))
    dirty.mark([job.id])
    return Applied(changed=True)


def stop_attached(draft: Draft, dirty: Dirty) -> None:
    """Stop the one-off commands that had a client attached, because the leader change has closed the clients' connections."""
    for job in list(draft.services.values()):
        if job.one_off is not None and job.one_off.is_attached and not job.removing:
            end_run(draft, dirty, job, "stopped because its client lost the connection to the leader")


def remove_if_expired(draft: Draft, dirty: Dirty, job: Service) -> Service:
    """Remove a one-off command that ended at least `RETENTION` ago. Return the job."""
    if job.removing or job.runs is None or job.runs.last is None or job.runs.last.finished_at + RETENTION > draft.now:
        return job
    drop_service(draft, dirty, job, "the one-off command has expired")
    return draft.services.get(job.id) or job


def retire_if_finished(draft: Draft, dirty: Dirty, job: Service) -> None:
    """Set the timer for the removal of a finished one-off command, and take the networks, configs, secrets and mounts out of
    its spec, so that they no longer count as in use.
    """
    if job.runs is None or job.runs.last is None:
        return
    draft.wake(after(job.runs.last.finished_at, RETENTION), job.id)
    spec = existing_spec(draft, job.spec)
    bare = replace(spec, networks=(), container=replace(spec.container, configs=(), secrets=(), credentials=None, mounts=()))
    if bare != spec:
        draft.put(replace(job, spec=store_spec(draft, bare)))
        dirty.garbage = True
