"""Reconstructs the stack file of a Docker Compose project from its running containers, without the original file.

Settings inherited from the image are omitted. `name:` is never written, so that `docker stack deploy` also accepts the file.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence

import msgspec

from stackd.base.formatting import format_exact_size
from stackd.spec.plain.docker import file_keys
from stackd.spec.plain.key import Section
from stackd.spec.resolve.references import DEFAULT_NETWORK
from stackd.takeover.container_types import NETWORK, PROJECT, Config, Container, Engine, HostConfig, MountPoint
from stackd.takeover.names import KeyAllocator, folder_of
from stackd.takeover.result import Body, ImportedStack, Note, non_empty
from stackd.takeover.service import cpus_text, environment_of, healthcheck_body

_COMPOSE = "com.docker.compose."


def import_project(engine: Engine, project: str) -> ImportedStack:
    """Import a Compose project's running services as a stack, with one replica per container."""
    writer = _Writer(engine, project)
    services: dict[str, list[Container]] = {}
    for container in sorted(engine.containers, key=lambda one: one.name):
        if container.project == project:
            services.setdefault(container.service, []).append(container)
    bodies = {name: writer.service(name, containers) for name, containers in sorted(services.items())}
    written = {name: body for name, body in bodies.items() if body}
    document = {"services": written, **non_empty(networks=writer.networks, volumes=writer.volumes)}
    return ImportedStack(folder_of(project), project, document, {}, tuple(dict.fromkeys(writer.notes)))


class _Writer:
    """Converts one Compose project's containers to stack file services, and collects the networks and volumes that they use."""

    def __init__(self, engine: Engine, project: str) -> None:
        self.networks: Body = {}
        self.volumes: Body = {}
        self.notes: list[Note] = []
        self._project = project
        self._images = {image.id: image.config for image in engine.images}
        self._labels = engine.networks
        folder = folder_of(project)
        self._volume_keys, self._network_keys = KeyAllocator(project, folder), KeyAllocator(project, folder)

    def service(self, name: str, containers: Sequence[Container]) -> Body | None:
        """Build a service definition from its first running container. Return None if none is running."""
        running = [container for container in containers if container.state.running]
        if not running:
            self.notes.append(Note(f"service {name}", "skipped because its container has exited"))
            return None
        first, count = running[0], len(running)
        config, host, base = first.config, first.host_config, self._images.get(first.image, Config())
        return non_empty(
            image=config.image,
            container_name=_own_name(first),
            **_process(config, base),
            **_plain_config(first, base),
            labels={
                label: value
                for label, value in config.labels.items()
                if not label.startswith(_COMPOSE) and base.labels.get(label) != value
            },
            **_host_settings(host),
            logging=non_empty(driver=host.log_config.type, options=host.log_config.config) if host.log_config.config else None,
            volumes=[self._mount(mount) for mount in first.mounts],
            tmpfs=[f"{path}:{options}" if options else path for path, options in host.tmpfs.items()],
            ports=_ports(host),
            **self._networks(first),
            deploy=non_empty(replicas=count if count > 1 else None, resources=_resources(host), restart_policy=_restart(host)),
        )

    def _mount(self, mount: MountPoint) -> Body | str:
        """Convert a container's mount to stack file syntax. An anonymous volume gets a name, because its data would otherwise
        be lost.
        """
        ending = "" if mount.rw else ":ro"
        if mount.type == "volume":
            key = self._volume_keys.key(mount.name)
            name = self._volume_keys.explicit_name(mount.name)
            self.volumes[key] = non_empty(external=True if name else None, name=name if name != key else None) or None
            return f"{key}:{mount.destination}{ending}"
        if mount.type == "bind":
            message = "this host path was not copied"
            self.notes.append(
                Note(f"bind {mount.source}", message, "run the service on this host, or copy the path to the other nodes")
            )
            if ":" not in mount.source + mount.destination:
                return f"{mount.source}:{mount.destination}{ending}"
        return non_empty(type=mount.type, source=mount.source, target=mount.destination, read_only=None if mount.rw else True)

    def _networks(self, container: Container) -> Body:
        """Return the container's networks and aliases, omitting the aliases that every container gets."""
        mode = container.host_config.network_mode
        if mode in ("host", "none") or mode.startswith("container:"):
            return {"network_mode": mode}
        implicit_aliases = {container.service, container.name.removeprefix("/"), container.id[:12]}
        found: Body = {}
        for name, endpoint in sorted(container.network_settings.networks.items()):
            key = self._network(name)
            found[key] = non_empty(aliases=sorted(set(endpoint.aliases) - implicit_aliases)) or None
        if list(found.items()) == [(DEFAULT_NETWORK, None)]:
            return {}
        return {"networks": found if any(found.values()) else list(found)}

    def _network(self, name: str) -> str:
        labels = self._labels.get(name, {})
        key = labels.get(NETWORK) if labels.get(PROJECT) == self._project else None
        if key is None:
            key = self._network_keys.key(name)
            self.networks[key] = non_empty(external=True, name=name if key != name else None)
        elif key != DEFAULT_NETWORK:
            self.networks[key] = None
        return key


def _own_name(container: Container) -> str | None:
    """Return the container's name if the Compose file set it with `container_name`, because other containers may connect to
    that name.
    """
    name = container.name.removeprefix("/")
    return None if re.fullmatch(rf"{re.escape(container.project)}[-_]{re.escape(container.service)}[-_][0-9]+", name) else name


def _process(config: Config, base: Config) -> Body:
    """Return the stack file keys for those of a container's process settings (command, environment and so on) that differ
    from the defaults of its image, `base`.

    Overriding the entrypoint clears the image's command, so the command is then written too.
    """
    own_entrypoint = config.entrypoint != base.entrypoint
    is_own_command = config.cmd != base.cmd or (own_entrypoint and config.cmd)
    return non_empty(
        entrypoint=list(config.entrypoint) if own_entrypoint else None,
        command=list(config.cmd) if is_own_command else None,
        environment=environment_of([one for one in config.env if one not in base.env]),
        stop_grace_period=f"{config.stop_timeout}s" if config.stop_timeout not in (None, 10) else None,
        healthcheck=healthcheck_body(config.healthcheck)
        if config.healthcheck is not None and config.healthcheck != base.healthcheck
        else None,
    )


def _plain_config(container: Container, base: Config) -> Body:
    """Return the plain keys of a container's `Config`, without the host name that Docker derives from its ID."""
    keys = file_keys(msgspec.to_builtins(container.config), Section.CONFIG, msgspec.to_builtins(base))
    return {name: value for name, value in keys.items() if name != "hostname" or not container.id.startswith(value)}


def _host_settings(host: HostConfig) -> Body:
    devices = (f"{one.path_on_host}:{one.path_in_container}:{one.cgroup_permissions}" for one in host.devices)
    plain = file_keys(msgspec.to_builtins(host), Section.HOST, {})
    return non_empty(
        **plain,
        pid=host.pid_mode or None,
        ipc=host.ipc_mode if host.ipc_mode not in ("", "private", "shareable") else None,
        cap_add=list(host.cap_add),
        cap_drop=list(host.cap_drop),
        devices=[device.removesuffix(":rwm") for device in devices],
        extra_hosts=list(host.extra_hosts),
        security_opt=list(host.security_opt) if "privileged" not in plain else None,
        ulimits={limit.name: {"soft": limit.soft, "hard": limit.hard} for limit in host.ulimits},
    )


def _ports(host: HostConfig) -> list[str]:
    """Return the container's published ports in short syntax, with the host IP if one was set."""
    found = []
    for port, bindings in sorted(host.port_bindings.items()):
        target, _, protocol = port.partition("/")
        for binding in _unique(f"{_address(one.host_ip)}{one.host_port}" for one in bindings):
            published = f"{binding}:" if binding else ""
            found.append(f"{published}{target}{'' if protocol == 'tcp' else f'/{protocol}'}")
    return found


def _unique(texts: Iterable[str]) -> list[str]:
    return list(dict.fromkeys(texts))


def _address(host_ip: str) -> str:
    if host_ip in ("", "0.0.0.0", "::"):
        return ""
    return f"[{host_ip}]:" if ":" in host_ip else f"{host_ip}:"


def _resources(host: HostConfig) -> Body:
    limits = non_empty(
        cpus=cpus_text(host.nano_cpus),
        memory=format_exact_size(host.memory),
        pids=host.pids_limit if host.pids_limit > 0 else None,
    )
    return non_empty(limits=limits, reservations=non_empty(memory=format_exact_size(host.memory_reservation)))


def _restart(host: HostConfig) -> Body:
    """Convert a Compose container's restart policy to a stack file's `restart_policy`. Only `on-failure` is written: a stack's
    default already acts like `always`, and Docker reports `no` the same as unset.
    """
    policy = host.restart_policy
    if policy.name != "on-failure":
        return {}
    return non_empty(condition="on-failure", max_attempts=policy.maximum_retry_count or None)
