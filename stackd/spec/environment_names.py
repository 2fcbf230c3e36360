"""The names that networks, configs and secrets have in an environment with a suffix (design/sources). Pure."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping

from msgspec.structs import replace

from stackd.base.records import Pairs
from stackd.spec.names import (
    MAX_FILE_OBJECT_NAME,
    MAX_NETWORK_NAME,
    file_object_name,
    is_named_after,
    network_name,
    with_suffix,
)
from stackd.spec.stack import (
    TLS_AUTO,
    TLS_OFF,
    External,
    ExternalKind,
    FileRef,
    ServiceSettings,
    ServiceSpec,
    StackSpec,
    TaskSpec,
)

NewNames = Mapping[External, str]

_NETWORK_LABELS = ("traefik.docker.network", "traefik.swarm.network", "caddy_ingress_network")
"""The labels that tell a proxy on which network it reaches a service."""


def defined_names(stack: StackSpec) -> Iterator[External]:
    yield from (External(kind=ExternalKind.NETWORK, name=network.name) for network in stack.networks)
    yield from (External(kind=ExternalKind.CONFIG, name=config.name) for config in stack.configs)
    yield from (External(kind=ExternalKind.SECRET, name=secret.name) for secret in stack.secrets)


def used_names(task: TaskSpec, settings: ServiceSettings) -> Iterator[External]:
    """Yield the networks, configs and secrets that a service and its routes refer to."""
    yield from (External(kind=ExternalKind.NETWORK, name=attachment.network) for attachment in task.networks)
    yield from (External(kind=ExternalKind.CONFIG, name=file.source) for file in task.container.configs)
    yield from (External(kind=ExternalKind.SECRET, name=file.source) for file in task.container.secrets)
    of_routes = {name for route in settings.routes for name in (route.users, route.tls)} - {"", TLS_AUTO, TLS_OFF}
    yield from (External(kind=ExternalKind.SECRET, name=name) for name in sorted(of_routes))


def fixed_names(stack: StackSpec, suffix: str, environment: str) -> dict[External, str]:
    """Return a name with the suffix for each object that a stack would define under the same name in every environment.

    `environment` is "" if there is none, or if several copies of the stack have it.
    """
    words = "|".join(re.escape(word) for word in (suffix.lstrip("-_"), environment) if word)
    word = re.compile(rf"(?<![a-z0-9])(?:{words})(?![a-z0-9])")
    names = {}
    for defined in defined_names(stack):
        name = defined.name
        if not (
            is_named_after(stack.name, name) or name.endswith(suffix) or word.search(name) or name in (stack.shared_names or ())
        ):
            names[defined] = _suffixed(defined, suffix)
    return names


def possible_counterparts(written: External, suffix: str) -> Iterator[External]:
    """Yield the names that an object may have with a suffix: as `STACK_KEY` of a stack that has it, or as a fixed name."""
    scoped_name = network_name if written.kind is ExternalKind.NETWORK else file_object_name
    for separator in re.finditer("_(?=.)", written.name):
        stack = written.name[: separator.start()]
        yield replace(written, name=scoped_name(stack + suffix, written.name[separator.end() :]))
    yield replace(written, name=_suffixed(written, suffix))


def _suffixed(fixed: External, suffix: str) -> str:
    return with_suffix(fixed.name, suffix, MAX_NETWORK_NAME if fixed.kind is ExternalKind.NETWORK else MAX_FILE_OBJECT_NAME)


def with_new_names(stack: StackSpec, names: NewNames) -> StackSpec:
    """Return the stack that a file would give if it had these names, so that writing them out later changes nothing."""
    if not names:
        return stack
    rename = _Renamer(names)
    networks = (replace(network, name=rename.network(network.name)) for network in stack.networks)
    configs = (replace(config, name=rename.config(config.name)) for config in stack.configs)
    secrets = (replace(secret, name=rename.secret(secret.name)) for secret in stack.secrets)
    externals = {replace(external, name=names.get(external, external.name)) for external in stack.externals}
    return replace(
        stack,
        services=tuple(map(rename.service, stack.services)),
        networks=tuple(sorted(networks, key=lambda network: network.name)),
        configs=tuple(sorted(configs, key=lambda config: config.name)),
        secrets=tuple(sorted(secrets, key=lambda secret: secret.name)),
        externals=tuple(sorted(externals, key=lambda external: (external.kind, external.name))),
    )


class _Renamer:
    def __init__(self, names: NewNames) -> None:
        self._names = names

    def network(self, name: str) -> str:
        return self._name(ExternalKind.NETWORK, name)

    def config(self, name: str) -> str:
        return self._name(ExternalKind.CONFIG, name)

    def secret(self, name: str) -> str:
        return self._name(ExternalKind.SECRET, name)

    def service(self, service: ServiceSpec) -> ServiceSpec:
        settings = service.settings
        routes = tuple(replace(route, users=self.secret(route.users), tls=self.secret(route.tls)) for route in settings.routes)
        return replace(
            service,
            task=self._task(service.task),
            settings=replace(settings, routes=routes, labels=self._labels(settings.labels)),
            compose_keys=tuple(replace(key, network=self.network(key.network)) for key in service.compose_keys),
            certificate_names=tuple((key, self.secret(name)) for key, name in service.certificate_names),
        )

    def _task(self, task: TaskSpec) -> TaskSpec:
        container = replace(
            task.container,
            configs=self._files(ExternalKind.CONFIG, task.container.configs),
            secrets=self._files(ExternalKind.SECRET, task.container.secrets),
            labels=self._labels(task.container.labels),
        )
        if container.credentials is not None:
            credentials = replace(container.credentials, config=self.config(container.credentials.config))
            container = replace(container, credentials=credentials)
        networks = (replace(attachment, network=self.network(attachment.network)) for attachment in task.networks)
        return replace(task, container=container, networks=tuple(sorted(networks, key=lambda attachment: attachment.network)))

    def _files(self, kind: ExternalKind, files: tuple[FileRef, ...]) -> tuple[FileRef, ...]:
        renamed = tuple(replace(file, source=self._name(kind, file.source)) for file in files)
        if renamed == files:
            return files
        written = sorted((file for file in renamed if not file.variable), key=lambda file: (file.source, file.target))
        return (*written, *(file for file in renamed if file.variable))

    def _labels(self, labels: Pairs) -> Pairs:
        return tuple((key, self.network(value) if key in _NETWORK_LABELS else value) for key, value in labels)

    def _name(self, kind: ExternalKind, name: str) -> str:
        return self._names.get(External(kind=kind, name=name), name)
