"""Resolves a service's references to top-level networks, volumes, configs and secrets to their cluster-wide names."""

from __future__ import annotations

import posixpath
from collections.abc import Callable, Iterable, Mapping

import msgspec

from stackd.base.errors import StackdError
from stackd.base.ids import BlobDigest
from stackd.base.records import Pairs, pairs
from stackd.spec.deploy import enum_or_default
from stackd.spec.diagnostics.path_problems import PathProblems
from stackd.spec.document import (
    AttachmentDocument,
    BindDocument,
    CredentialDocument,
    FileObjectDocument,
    Located,
    MountDocument,
    ReferenceDocument,
    ServiceDocument,
    StackDocument,
    TmpfsDocument,
    VolumeOptionsDocument,
)
from stackd.spec.files import Packed, PathKind
from stackd.spec.names import PREDEFINED_NETWORKS, file_object_name, name_of, network_name
from stackd.spec.nodes import nearest
from stackd.spec.resolve.git_mounts import GitMounts
from stackd.spec.resolve.git_mounts import with_packed_content as with_packed_content
from stackd.spec.stack import (
    SECRETS_FOLDER,
    TLS_AUTO,
    TLS_OFF,
    CredentialSpec,
    FileRef,
    Mount,
    MountType,
    NetworkAttachment,
    Route,
)
from stackd.spec.syntax import mounts
from stackd.spec.volumes.host_paths import host_path, is_relative

DEFAULT_NETWORK = "default"
"""The network for services that do not list any."""

_GROUP = "group:"
"""Prefix of a Swarm cluster (CSI) volume mount's source that selects any volume in a group. Groups are not defined in the stack
file, so such a source is not looked up there.
"""


class ReferenceResolver:
    """Looks up the networks, volumes, configs and secrets that a stack's services refer to, and gives their cluster-wide names.
    Reports undefined ones and records which are used.
    """

    def __init__(
        self,
        document: StackDocument,
        stack: str,
        directory: str | None,
        environment: Mapping[str, str],
        problems: PathProblems,
        pack: Callable[[str], Packed] | None = None,
        kind_of: Callable[[str], PathKind] = lambda _path: PathKind.FOLDER,
    ) -> None:
        """Create a resolver for the networks, volumes, configs and secrets that one stack's services refer to. For a stack from
        git, `pack` and `kind_of` give access to the paths of relative bind mounts.
        """
        self.used: set[tuple[str, str]] = set()
        self._document = document
        self._stack = stack
        self._directory = directory
        self._environment = environment
        self._problems = problems
        self._git_mounts = GitMounts(document, stack, problems, pack, kind_of) if pack is not None else None

    def is_defined(self, kind: str, key: str, known: Iterable[str], said: Located[object]) -> bool:
        """Return True if a referenced volume, config or secret is defined at the top level of the stack file. Otherwise report
        an error.
        """
        self.used.add((kind, key))
        names = list(known)
        if key in names:
            return True
        hint = self._undefined_hint(kind, key, names)
        self._problems.error_at("spec.reference.undefined", f'{said.path}: undefined {kind} "{key}"', said, hint)
        return False

    def _undefined_hint(self, kind: str, key: str, names: list[str]) -> str:
        near = nearest(key, names) if self._problems.wants_hints else None
        return f'did you mean "{near}"?' if near else f"define the {kind} at the top level, under {kind}s"

    # Networks

    def attachments(self, service: ServiceDocument) -> tuple[NetworkAttachment, ...]:
        """Return the service's network attachments, sorted by network name. The service's name without the stack prefix is
        added as a DNS alias, except on Docker's predefined networks such as `host`.
        """
        found = [self.attachment(service, key, said) for key, said in networks_of(service).items()]
        return tuple(sorted((one for one in found if one is not None), key=lambda one: one.network))

    def attachment(self, service: ServiceDocument, key: str, said: AttachmentDocument | None) -> NetworkAttachment | None:
        """Return the service's attachment to the network `key`. Reports an undefined network and returns None."""
        self.used.add(("network", key))
        network = self._document.networks.get(key)
        if network is None and key != DEFAULT_NETWORK:
            path = f"{service.path}.networks.{key}"
            hint = self._undefined_hint("network", key, list(self._document.networks))
            self._problems.key_error("spec.reference.undefined", f'{path}: undefined network "{key}"', path, hint)
            return None
        said = said or AttachmentDocument()
        name = network_name(self._stack, key, network)
        own = set(said.aliases) - set(said.inherited)
        aliases = own if name in PREDEFINED_NETWORKS else {*own, service.name}
        return NetworkAttachment(network=name, aliases=tuple(sorted(aliases)), driver_options=pairs(said.driver_opts))

    # Mounts

    def mount(self, said: Located[MountDocument]) -> Mount:
        return self._resolve_source(written_mount(said.value), said)

    def _resolve_source(self, mount: Mount, said: Located[MountDocument]) -> Mount:
        """Resolve a mount's source to a host path, an archive of files from git, or a cluster-wide volume name."""
        match mount.type:
            case MountType.BIND if self._git_mounts is not None and is_relative(mount.source):
                return self._git_mounts.resolve(mount, said)
            case MountType.BIND:
                return msgspec.structs.replace(mount, source=posixpath.normpath(self.host_path(said)))
            case MountType.VOLUME if mount.source:
                return self._of_volume(mount, said)
            case MountType.CLUSTER if mount.source and not mount.source.startswith(_GROUP):
                return self._of_volume(mount, said)
            case _:
                return mount

    def host_path(self, said: Located[MountDocument]) -> str:
        """Return the absolute path of a bind mount's source."""
        try:
            return host_path(said.value.source, self._directory, self._environment)
        except StackdError as error:
            self._problems.error_at(error.code, f"{said.path}: {error.message}", said, error.hint, subject=error.subject)
            return said.value.source

    def _of_volume(self, mount: Mount, said: Located[MountDocument]) -> Mount:
        if not self.is_defined("volume", mount.source, self._document.volumes, said):
            return mount
        volume = self._document.volumes[mount.source]
        return msgspec.structs.replace(
            mount,
            source=name_of(self._stack, mount.source, volume),
            driver=volume.driver,
            driver_options=pairs(volume.driver_opts),
            labels=pairs(volume.labels),
        )

    # Configs and secrets

    def configs(self, service: ServiceDocument, digests: Mapping[str, BlobDigest]) -> tuple[FileRef, ...]:
        return self._references("config", "/", service.configs, self._document.configs, digests)

    def secrets(self, service: ServiceDocument) -> tuple[FileRef, ...]:
        return self._references("secret", SECRETS_FOLDER, service.secrets, self._document.secrets, {})

    def route_secrets(self, routes: tuple[Route, ...]) -> tuple[Route, ...]:
        """Resolve the secret named in each HTTP route's `users` and `tls` to its cluster-wide name, and return the routes.

        A name that the stack file doesn't declare refers to an existing secret in the cluster.
        """
        known = self._document.secrets
        names = {one.users: file_object_name(self._stack, one.users, known[one.users]) for one in routes if one.users in known}
        self.used.update(("secret", key) for key in names)
        certificates = dict(self.certificate_names(routes))
        self.used.update(("secret", key) for key in certificates)
        return tuple(
            msgspec.structs.replace(
                route, users=names.get(route.users, route.users), tls=certificates.get(route.tls, route.tls)
            )
            for route in routes
        )

    def certificate_names(self, routes: tuple[Route, ...]) -> Pairs:
        """Return each key of the stack's secrets that a route's `tls` names, with the secret's cluster-wide name."""
        known = self._document.secrets
        keys = ({route.tls for route in routes} - {TLS_AUTO, TLS_OFF}) & known.keys()
        return pairs({key: file_object_name(self._stack, key, known[key]) for key in keys})

    def _references(
        self,
        kind: str,
        folder: str,
        said: tuple[Located[ReferenceDocument], ...],
        known: Mapping[str, FileObjectDocument],
        digests: Mapping[str, BlobDigest],
    ) -> tuple[FileRef, ...]:
        """Convert a service's `configs` or `secrets` list to the files to mount in its container, reporting and skipping
        undefined ones. Relative targets are placed in `folder`. `digests` gives the content hash of each config.
        """
        found = [
            FileRef(
                source=file_object_name(self._stack, reference.source, known[reference.source]),
                target=self._file_target(item, folder),
                uid=reference.uid or "0",
                gid=reference.gid or "0",
                mode=0o444 if reference.mode is None else reference.mode,
                digest=digests.get(reference.source, BlobDigest("")),
                template=known[reference.source].template_driver,
            )
            for item in said
            if (reference := item.value).source and self.is_defined(kind, reference.source, known, item)
        ]
        return tuple(sorted(found, key=lambda reference: (reference.source, reference.target)))

    def _file_target(self, said: Located[ReferenceDocument], folder: str) -> str:
        """Return the path of a config or secret in the container. A relative target is resolved against `folder`."""
        target = posixpath.join(folder, said.value.target or said.value.source)
        try:
            return mounts.mount_target(target)
        except StackdError as error:
            self._problems.error_at(error.code, f"{said.path}: {error.message}", said, error.hint)
            return target

    def credentials(self, service: ServiceDocument) -> CredentialSpec | None:
        """Resolve the service's Windows `credential_spec`. A config is referenced by its cluster-wide name."""
        said, path = service.credential_spec, f"{service.path}.credential_spec"
        if said == CredentialDocument():
            return None
        if len([one for one in (said.config, said.file, said.registry) if one]) > 1:
            hint = "keep only one of config, file and registry"
            self._problems.error("spec.credentials.bad", f"{path} has conflicting keys", path, hint)
        if not said.config:
            return CredentialSpec(file=said.file, registry=said.registry)
        self.used.add(("config", said.config))
        if said.config not in self._document.configs:
            message = f'{path}: undefined config "{said.config}"'
            hint = self._undefined_hint("config", said.config, list(self._document.configs))
            self._problems.error("spec.reference.undefined", message, f"{path}.config", hint)
        return CredentialSpec(config=file_object_name(self._stack, said.config, self._document.configs.get(said.config)))


def networks_of(service: ServiceDocument) -> Mapping[str, AttachmentDocument | None]:
    """Return the service's networks, or the default network if it lists none."""
    return service.networks or {DEFAULT_NETWORK: None}


def written_mount(written: MountDocument) -> Mount:
    """Return a mount whose source is still as the file has it."""
    kind = enum_or_default(MountType, written.type, MountType.VOLUME)
    bind, volume, tmpfs = written.bind or BindDocument(), written.volume or VolumeOptionsDocument(), written.tmpfs
    tmpfs = tmpfs or TmpfsDocument()
    return Mount(
        type=kind,
        target=_target(written.target),
        source=written.source,
        read_only=written.read_only,
        no_copy=volume.nocopy,
        size_bytes=tmpfs.size,
        propagation=bind.propagation,
        subpath=volume.subpath,
        tmpfs_mode=tmpfs.mode,
        create_host_path=bind.create_host_path,
    )


def _target(text: str) -> str:
    """Normalize a mount target. Invalid targets were already reported during parsing."""
    return posixpath.normpath(text) if text else text
