"""Builds the Docker API request body for a service."""

from __future__ import annotations

from collections.abc import Callable

from msgspec import UNSET

from stackd.base.errors import StackdError
from stackd.spec.deploy import service_nano_cpus
from stackd.spec.diagnostics.path_problems import PathProblems
from stackd.spec.docker import swarm
from stackd.spec.docker.api_object import ApiObject, absent
from stackd.spec.docker.body import IMAGE_LABEL, Body, labels
from stackd.spec.docker.mounts import MountBodies
from stackd.spec.document import (
    AmountsDocument,
    AttachmentDocument,
    CredentialDocument,
    HealthcheckDocument,
    Located,
    ReferenceDocument,
    ServiceDocument,
    StackDocument,
    UpdateDocument,
)
from stackd.spec.load_context import LoadContext
from stackd.spec.names import PREDEFINED_NETWORKS, name_of, scoped
from stackd.spec.resolve.container import effective_capabilities, environment_of, hosts_of
from stackd.spec.resolve.references import ReferenceResolver, networks_of
from stackd.spec.stack import ServiceMode
from stackd.spec.syntax import shorthand


class ServiceBodies:
    """Builds the Docker API service specs for one stack."""

    def __init__(self, document: StackDocument, stack: str, around: LoadContext, problems: PathProblems) -> None:
        self._document = document
        self._stack = stack
        self._problems = problems
        self._links = ReferenceResolver(document, stack, around.files.directory, around.environment, problems)
        self._mounts = MountBodies(document, stack, self._links, problems)

    def body(self, service: ServiceDocument) -> Body:
        deploy = service.deploy
        ports = tuple(swarm.Port.of_document(port.value) for port in service.ports)
        return swarm.ServiceSpec(
            name=scoped(self._stack, service.name),
            labels=labels(self._stack, {**deploy.labels, IMAGE_LABEL: service.image}),
            task_template=self._task(service),
            mode=self._mode(service),
            update_config=_update(deploy.update_config),
            rollback_config=_update(deploy.rollback_config),
            endpoint_spec=swarm.Endpoint(deploy.endpoint_mode.lower(), ports),
        ).as_sent()

    def _mode(self, service: ServiceDocument) -> swarm.Mode:
        mode, replicas = service.deploy.mode or ServiceMode.REPLICATED, service.deploy.replicas
        replicas = service.scale if replicas is None else replicas
        path = f"{service.path}.deploy.mode"
        if mode not in list(ServiceMode):
            message = f'{path} must be one of {", ".join(ServiceMode)}, not "{mode}"'
            self._problems.error("spec.value.choice", message, path)
        if mode in (ServiceMode.GLOBAL, ServiceMode.GLOBAL_JOB) and replicas is not None:
            message = f"replicas cannot be set for a {mode} service"
            self._problems.error("spec.deploy.mode", message, path)
        return swarm.Mode.of(mode, replicas)

    def _task(self, service: ServiceDocument) -> swarm.Task:
        placement = service.deploy.placement
        preferences = tuple(swarm.Preference(swarm.Spread(one.spread)) for one in placement.preferences)
        networks = (self._network(service, key, one) for key, one in networks_of(service).items())
        return swarm.Task(
            container_spec=self._container(service),
            resources=self._resources(service),
            restart_policy=self._restart(service),
            placement=swarm.Placement.of_document(placement, preferences=preferences),
            networks=tuple(filter(None, networks)) or UNSET,
            log_driver=swarm.Driver.of_document(service.logging) if service.logging else None,
        )

    def _container(self, service: ServiceDocument) -> swarm.Container:
        cap_add, cap_drop = effective_capabilities(service.cap_add, service.cap_drop)
        return swarm.Container.of_document(
            service,
            image=self._image(service),
            hosts=hosts_of(service.extra_hosts),
            dns=swarm.Dns.of_document(service).unless_empty(),
            healthcheck=self._healthcheck(service.healthcheck, service.path),
            env=environment_of(service),
            labels=labels(self._stack, service.labels),
            mounts=tuple(map(self._mounts.mount, service.volumes)),
            secrets=self._references("secret", swarm.SecretUse, service.secrets),
            configs=self._references("config", swarm.ConfigUse, service.configs) + self._runtime_configs(service),
            privileges=self._privileges(service),
            capability_add=cap_add,
            capability_drop=cap_drop,
            ulimits=tuple(
                swarm.Ulimit(name, soft=limit.single or limit.soft, hard=limit.single or limit.hard)
                for name, limit in sorted(service.ulimits.items())
            ),
        )

    def _image(self, service: ServiceDocument) -> str:
        """Return the service's image reference, adding `:latest` if it has no tag."""
        path = f"{service.path}.image"
        if not service.image:
            self._problems.key_error("spec.image.missing", f"{service.path} has no image", service.path)
            return ""
        self._check(shorthand.image, service.image, path)
        return shorthand.parse_or_default(shorthand.image_with_tag, service.image, service.image)

    def _healthcheck(self, check: HealthcheckDocument | None, path: str) -> swarm.Healthcheck | None:
        if check is None:
            return None
        if check.disable:
            if check.test:
                message = f"{path}.healthcheck sets both test and disable"
                self._problems.key_error("spec.healthcheck.bad", message, f"{path}.healthcheck.disable")
            return swarm.Healthcheck(test=("NONE",))
        return swarm.Healthcheck.of_document(check)

    def _network(self, service: ServiceDocument, key: str, written: AttachmentDocument | None) -> swarm.Attachment | None:
        found = self._links.attachment(service, key, written)
        if found is None:
            return None
        aliases = list(written.aliases) if written else []
        if found.network not in PREDEFINED_NETWORKS:
            aliases.append(service.name)
        return swarm.Attachment.of_record(found, target=found.network, aliases=tuple(aliases))

    def _references[U: (swarm.SecretUse, swarm.ConfigUse)](
        self, kind: str, use: type[U], references: tuple[Located[ReferenceDocument], ...]
    ) -> tuple[U, ...]:
        """Return the Docker API objects that mount a service's configs or secrets (as selected by `kind`) as files, sorted by
        name.
        """
        known = self._document.secrets if kind == "secret" else self._document.configs
        found: list[U] = []
        targets: set[str] = set()
        for item in references:
            reference = item.value
            if not self._links.is_defined(kind, reference.source, known, item):
                continue
            name = name_of(self._stack, reference.source, known[reference.source])
            mode = 0o444 if reference.mode is None else reference.mode
            file = swarm.TargetFile(reference.target or reference.source, reference.uid or "0", reference.gid or "0", mode)
            if file.name in targets:
                message = f"{item.path}: the target {file.name} is already in use"
                self._problems.error_at("spec.mount.duplicate", message, item, "use a different target")
            targets.add(file.name)
            found.append(use(file=file, id=name, name=name))
        return tuple(sorted(found, key=lambda one: one.name))

    def _runtime_configs(self, service: ServiceDocument) -> tuple[swarm.ConfigUse, ...]:
        """Return the Docker API reference to the config that a service's `credential_spec` names, if any. That config is for
        the container runtime and is not mounted as a file.
        """
        credentials = self._links.credentials(service)
        if credentials is None or not credentials.config:
            return ()
        return (swarm.ConfigUse(id=credentials.config, name=credentials.config, runtime=ApiObject()),)

    def _privileges(self, service: ServiceDocument) -> swarm.Privileges:
        """Return the Docker API `Privileges` object of a service, which the Docker CLI always sends with all of its fields."""
        found = self._links.credentials(service) if service.credential_spec != CredentialDocument() else None
        return swarm.Privileges(swarm.CredentialSpec.of_record(found) if found else None, no_new_privileges=False)

    def _resources(self, service: ServiceDocument) -> swarm.Resources:
        resources = service.deploy.resources
        for name in ("limits", "reservations"):
            amounts = getattr(resources, name)
            if amounts is not None and amounts.cpus:
                self._check(shorthand.nano_cpus, amounts.cpus, f"{service.path}.deploy.resources.{name}.cpus")
        return swarm.Resources(
            _amounts(resources.limits, swarm.Amounts(service_nano_cpus(service), service.mem_limit, service.pids_limit)),
            _amounts(resources.reservations, swarm.Reservations(memory_bytes=service.mem_reservation)),
        )

    def _check(self, parse: Callable[[str], object], text: str, path: str) -> None:
        """Report an error at `path` if `parse` rejects `text`."""
        try:
            parse(text)
        except StackdError as error:
            self._problems.error(error.code, f"{path}: {error.message}", path, error.hint)

    def _restart(self, service: ServiceDocument) -> swarm.Restart:
        if service.deploy.restart_policy is not None:
            return swarm.Restart.of_document(service.deploy.restart_policy)
        self._check(shorthand.restart, service.restart, f"{service.path}.restart")
        short = shorthand.parse_or_default(shorthand.restart, service.restart, None)
        return swarm.Restart(str(short.condition), max_attempts=short.max_attempts or UNSET) if short else absent(swarm.Restart)


def _update(update: UpdateDocument | None) -> swarm.Update | None:
    if update is None:
        return None
    parallelism = 1 if update.parallelism is None else update.parallelism
    return swarm.Update.of_document(
        update, parallelism=parallelism, max_failure_ratio=_number(update.max_failure_ratio) or UNSET
    )


def _number(value: float) -> float | int:
    """Return a whole float as an int, so that its JSON has no decimal point."""
    return int(value) if value.is_integer() else value


def _amounts[A: swarm.Amounts](written: AmountsDocument | None, fallback: A) -> A:
    """Convert limits or reservations. `fallback` has the amounts of the service's own keys, such as `mem_limit`."""
    if written is None:
        return fallback.unless_empty()
    counted = filter(None, (one.discrete_resource_spec for one in written.generic_resources))
    return type(fallback)(
        nano_cpus=shorthand.parse_or_default(shorthand.nano_cpus, written.cpus, 0) or fallback.nano_cpus,
        memory_bytes=written.memory or fallback.memory_bytes,
        pids=written.pids or fallback.pids,
        generic_resources=tuple(swarm.Generic(discrete=swarm.Discrete(one.kind, one.value or UNSET)) for one in counted),
    )
