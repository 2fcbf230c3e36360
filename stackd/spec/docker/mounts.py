"""Builds the Docker API request bodies for a service's mounts."""

from __future__ import annotations

from msgspec.structs import replace

from stackd.spec.diagnostics.path_problems import PathProblems
from stackd.spec.docker import swarm
from stackd.spec.docker.api_object import absent
from stackd.spec.docker.body import Body, labels
from stackd.spec.document import Located, MountDocument, StackDocument, VolumeOptionsDocument
from stackd.spec.names import name_of
from stackd.spec.resolve.references import ReferenceResolver
from stackd.spec.stack import MountType


class MountBodies:
    """Builds the Docker API mount objects for one stack."""

    def __init__(self, document: StackDocument, stack: str, links: ReferenceResolver, problems: PathProblems) -> None:
        self._document = document
        self._stack = stack
        self._links = links
        self._problems = problems

    def body(self, said_mount: Located[MountDocument]) -> Body:
        return self.mount(said_mount).as_sent()

    def mount(self, written: Located[MountDocument]) -> swarm.Mount:
        """Convert a mount, with its host path or volume name and the options of its type."""
        mount = written.value
        self._check_options(written)
        common = swarm.Mount.of_document(mount)
        match mount.type:
            case MountType.VOLUME if mount.source:
                return self._volume(written, common)
            case MountType.BIND | MountType.NPIPE:
                source = self._links.host_path(written) if mount.type == MountType.BIND else mount.source
                options = swarm.BindOptions.of_document(mount.bind) if mount.bind else absent(swarm.BindOptions)
                return replace(common, source=source, bind_options=options)
            case MountType.TMPFS if mount.tmpfs is not None:
                return replace(common, tmpfs_options=swarm.TmpfsOptions.of_document(mount.tmpfs))
            case MountType.CLUSTER:
                return replace(common, source=self._links.mount(written).source, cluster_options={})
            case _:
                return common

    def _volume(self, written: Located[MountDocument], common: swarm.Mount) -> swarm.Mount:
        mount = written.value
        if not self._links.is_defined("volume", mount.source, self._document.volumes, written):
            return common
        volume = self._document.volumes[mount.source]
        options = swarm.VolumeOptions.of_document(mount.volume or VolumeOptionsDocument())
        if not volume.external:
            driver = swarm.Driver(volume.driver, volume.driver_opts).unless_empty()
            options = replace(options, labels=labels(self._stack, volume.labels), driver_config=driver)
        return replace(common, source=name_of(self._stack, mount.source, volume), volume_options=options)

    def _check_options(self, said_mount: Located[MountDocument]) -> None:
        """Report what the Docker CLI rejects: an unknown mount type, or a source or options that do not match the type."""
        mount = said_mount.value
        if mount.type not in list(MountType):
            message = f'{said_mount.path}: unknown mount type "{mount.type}"'
            self._problems.error_at("spec.value.choice", message, said_mount, f"use one of {', '.join(MountType)}")
        if mount.type == MountType.TMPFS and mount.source:
            message = f"{said_mount.path}: a tmpfs mount cannot have a source"
            self._problems.error_at("spec.mount.options", message, said_mount, "remove source")
        if mount.type in (MountType.CLUSTER, MountType.NPIPE, MountType.IMAGE) and not mount.source:
            message = f"{said_mount.path}: a mount of type {mount.type} requires a source"
            self._problems.error_at("spec.mount.bad", message, said_mount)
        own = MountType.BIND if mount.type == MountType.NPIPE else mount.type
        for section in (MountType.BIND, MountType.VOLUME, MountType.TMPFS):
            if getattr(mount, section) is not None and section != own:
                message = f"{said_mount.path}: {section} options are incompatible with type {mount.type}"
                self._problems.error_at(
                    "spec.mount.options", message, said_mount, "remove these options, or change the mount type"
                )
