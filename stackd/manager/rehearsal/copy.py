"""Turns a stack's services into a copy that can reach nothing outside itself. No I/O.

What only connects a service to the outside is left out. What would change its behavior if it were left out is refused.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping

from msgspec.structs import replace

from stackd.base.errors import Refused
from stackd.base.ids import NodeId
from stackd.base.time import Duration
from stackd.engine.state.dirty import JOB_MODES
from stackd.engine.state.host_policy import host_access_of, weakened_protection
from stackd.engine.state.model import SpecRow
from stackd.engine.state.model.data_operations import Rehearsal
from stackd.engine.state.model.manifest import FileManifest, ServiceManifest, StackManifest
from stackd.engine.state.values import Owner
from stackd.manager.deploy.staging import PreparedStacks
from stackd.spec.names import file_object_name
from stackd.spec.stack import (
    CONTAINER,
    DOCKER,
    PROCESS,
    FileRef,
    LogDriver,
    MountType,
    NetworkAttachment,
    NetworkSpec,
    Placement,
    RestartCondition,
    ServiceMode,
    ServiceSettings,
    ServiceSpec,
    TaskSpec,
    UpdateConfig,
)
from stackd.spec.stack.digest import spec_digest
from stackd.spec.stack.rehearsal import SEALED_LABEL, RehearsalSettings
from stackd.spec.syntax.mounts import LOCAL_DRIVER

RESTARTS_MAX = 3
"""Number of restarts after which a task fails the rehearsal, if its own policy allows as many."""


def select_services(services: Iterable[ServiceSpec], settings: RehearsalSettings) -> list[ServiceSpec]:
    """Return the services that a rehearsal runs, with all their dependencies. Raises Refused if one can't be isolated."""
    by_name = {one.name: one for one in services}
    names = [*(settings.services or (name for name, one in by_name.items() if _runs_when_deployed(one.settings)))]
    names = list(dict.fromkeys(filter(None, (*names, settings.check))))
    for name in names:  # the list grows
        if name not in by_name:
            raise Refused("rehearsal.refused", f'the stack has no service "{name}"')
        if why := next(_ways_out(by_name[name].task), ""):
            raise Refused(
                "rehearsal.refused", f"{name} {why}, which an isolated copy can't; choose services that don't need it"
            )
        names += sorted(_needs(by_name[name]).intersection(by_name).difference(names))
    if settings.check and by_name[settings.check].settings.mode not in JOB_MODES:
        raise Refused("rehearsal.refused", f"the check {settings.check} is not a job")
    if user := next((name for name in names if settings.check in _needs(by_name[name])), ""):
        raise Refused("rehearsal.refused", f"the check {settings.check} can't run last, because {user} depends on it")
    return [by_name[name] for name in sorted(names)]


def _runs_when_deployed(settings: ServiceSettings) -> bool:
    return settings.run is None and (settings.replicas > 0 or settings.mode in (ServiceMode.GLOBAL, ServiceMode.GLOBAL_JOB))


def _needs(service: ServiceSpec) -> set[str]:
    return {service.task.network_of, *(one.service for one in service.settings.depends_on)} - {""}


def _ways_out(spec: TaskSpec) -> Iterator[str]:
    yield from (one.what for one in (*host_access_of(spec), *weakened_protection(spec.container)))
    if spec.executor == PROCESS:
        yield "runs directly on the host"
    for mount in spec.container.mounts:
        if mount.type is MountType.CLUSTER or mount.driver not in ("", LOCAL_DRIVER) or mount.driver_options:
            yield f"mounts {mount.source or mount.target} through a volume driver"
        elif "{{" in mount.source:
            yield f"uses a template in the volume name {mount.source}"
    yield from (f"gets the secret {one.source} from a driver" for one in spec.container.secrets if not one.digest)


def executor_of(spec: TaskSpec) -> str:
    """Return the executor of a service's copy, which never lets a node run the command without its image."""
    return DOCKER if spec.executor == DOCKER else CONTAINER


def build_copy(
    rehearsal: Rehearsal, services: list[ServiceSpec], nodes: Mapping[str, NodeId], *, is_encrypted: bool
) -> PreparedStacks:
    """Return the copy's definition: one replica of each service on its node in `nodes`, all on one sealed network."""
    network = NetworkSpec(
        name=rehearsal.private_name("default"),
        internal=True,
        labels=((SEALED_LABEL, "true"),),
        driver_options=(("encrypted", "true"),) if is_encrypted else (),
    )
    tasks = {one.name: _isolated(rehearsal, one, network.name, nodes[one.name]) for one in services}
    rows = {name: SpecRow(digest=spec_digest(spec), spec=spec) for name, spec in tasks.items()}
    manifest = StackManifest(
        name=rehearsal.copy,
        owner=Owner(),
        services=tuple(ServiceManifest(name=one.name, spec=rows[one.name].digest, settings=_settings(one)) for one in services),
        networks=(network,),
        configs=_files(ref for spec in tasks.values() for ref in spec.container.configs),
        secrets=_files(ref for spec in tasks.values() for ref in spec.container.secrets),
    )
    return PreparedStacks(manifests=(manifest,), specs=tuple(rows.values()), blobs=())


def _isolated(rehearsal: Rehearsal, service: ServiceSpec, network: str, node_id: NodeId) -> TaskSpec:
    spec, private = service.task, rehearsal.private_name
    container = replace(
        spec.container,
        mounts=tuple(
            replace(one, source=private(one.source), labels=()) if one.type is MountType.VOLUME and one.source else one
            for one in spec.container.mounts
        ),
        configs=_private_files(rehearsal, spec.container.configs),
        secrets=_private_files(rehearsal, spec.container.secrets),
        labels=(),  # other programs on the node route, scrape or back up by label
        dns_servers=(),
    )
    aliases = {service.name, f"{rehearsal.stack}_{service.name}", *(name for one in spec.networks for name in one.aliases)}
    restart = replace(spec.restart, max_attempts=min(spec.restart.max_attempts or RESTARTS_MAX, RESTARTS_MAX), window_ns=0)
    return TaskSpec(
        container=container,
        limits=spec.limits,
        reservations=spec.reservations,
        restart=replace(restart, condition=RestartCondition.NONE) if service.name == rehearsal.settings.check else restart,
        placement=Placement(constraints=(f"node.id == {node_id}",)),
        networks=() if spec.network_of else (NetworkAttachment(network=network, aliases=tuple(sorted(aliases))),),
        log=LogDriver(name="json-file"),  # the node's default driver may send logs elsewhere
        executor=executor_of(spec),
        network_of=spec.network_of,
    )


def _private_files(rehearsal: Rehearsal, refs: Iterable[FileRef]) -> tuple[FileRef, ...]:
    return tuple(replace(ref, source=file_object_name(rehearsal.copy, ref.source)) for ref in refs)


def _settings(service: ServiceSpec) -> ServiceSettings:
    """Return the few settings that a copy keeps.

    It has no routes, backups or schedules, and its deadline is the rehearsal's.
    """
    settings = service.settings
    return ServiceSettings(
        mode=ServiceMode.REPLICATED_JOB if settings.mode in JOB_MODES else ServiceMode.REPLICATED,
        update=UpdateConfig(monitor_ns=settings.update.monitor_ns, progress_deadline_ns=Duration(0)),
        endpoint_mode=settings.endpoint_mode,
        depends_on=settings.depends_on,
        job_timeout_ns=settings.run.timeout_ns if settings.run is not None else settings.job_timeout_ns,
    )


def _files(refs: Iterable[FileRef]) -> tuple[FileManifest, ...]:
    return tuple({ref.source: FileManifest(name=ref.source, digest=ref.digest, template=ref.template) for ref in refs}.values())
