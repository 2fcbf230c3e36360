"""Makes the relative bind mounts of a stack with `dialect: compose` work on a cluster, for `stackd apply` and `stackd plan`.

Read-only ones are uploaded, and follow their tasks. The others exist only on this host, which their services then prefer.
"""

from __future__ import annotations

import hashlib
import os
import tempfile
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from dataclasses import replace
from functools import cached_property
from pathlib import Path

from msgspec import structs

from stackd.api.node import LOCAL_NODE
from stackd.api.rpc.method import Empty
from stackd.api.views import PlanView, WarningView
from stackd.base.errors import StackdError
from stackd.base.formatting import format_binary_size
from stackd.cli.apply.interfaces import Cluster
from stackd.cli.apply.uploads import upload_file
from stackd.cli.local_repository import repository_root
from stackd.cli.stack_loading import StackFile
from stackd.content.uploads import pack_upload
from stackd.engine.state.host_policy import is_within
from stackd.engine.state.volumes.persistent_volumes import host_folders
from stackd.spec.files import Packed
from stackd.spec.load import load_document
from stackd.spec.load_context import COMPOSE_DIALECT
from stackd.spec.resolve.git_mounts import with_packed_content
from stackd.spec.stack import Mount, MountType, ServiceSpec
from stackd.spec.volumes.host_paths import is_relative
from stackd.util.read_boundary import check_readable


class ProjectFiles:
    """The local files that the stacks of one command mount. The archives last until `close`."""

    def __init__(self, cluster: Cluster, files: Sequence[StackFile], *, is_local: bool) -> None:
        self._cluster, self._is_local = cluster, is_local
        self._resources = ExitStack()
        mounts = (mount for file in files for service in file.spec.services for mount in service.task.container.mounts)
        self._written = {os.path.realpath(one.source) for one in mounts if one.type is MountType.BIND and not one.read_only} - {
            "/"
        }
        self._archives: list[Path] = []
        self._uploads: list[str] = []
        self._warnings: list[WarningView] = []

    def pack(self, file: StackFile) -> StackFile:
        """Return the stack with archives in place of the mounts that can travel."""
        if file.loaded.dialect != COMPOSE_DIALECT:
            return file
        packed = {path: self._pack(file, path) for path in _relative_sources(file)}
        services = tuple(self._service(one, file.folder, packed) for one in file.spec.services)
        return replace(file, loaded=replace(file.loaded, spec=structs.replace(file.spec, services=services)))

    def annotate(self, plan: PlanView) -> PlanView:
        """Add the uploads to a plan, and a warning for each mount that stays behind."""
        return structs.replace(plan, uploads=tuple(self._uploads), warnings=(*plan.warnings, *self._warnings))

    def upload(self, progress: Callable[[str], None]) -> None:
        """Send the archives that the leader doesn't have yet."""
        for path in self._archives:
            with path.open("rb") as archive:
                upload_file(self._cluster, archive, progress)

    def close(self) -> None:
        self._resources.close()

    def _service(self, service: ServiceSpec, folder: str, packed: dict[str, Packed | None]) -> ServiceSpec:
        def travelling(mount: Mount) -> Mount:
            archive = packed.get(mount.source) if mount.type is MountType.BIND and mount.read_only else None
            if archive is None:
                return mount
            return with_packed_content(
                structs.replace(mount, create_host_path=False), os.path.relpath(mount.source, folder), archive
            )

        mounts, settings = tuple(map(travelling, service.task.container.mounts)), service.settings
        task = structs.replace(service.task, container=structs.replace(service.task.container, mounts=mounts))
        if any(mount.source in packed for mount in mounts) or (settings.stays_together and host_folders(task)):
            settings = structs.replace(settings, project_node=self._local_node)
        return structs.replace(service, task=task, settings=settings)

    def _pack(self, file: StackFile, source: str) -> Packed | None:
        """Archive the path `source`, or return None if it stays a bind mount."""

        path, project = os.path.realpath(source), Path(file.folder).resolve()
        name = f"{os.path.relpath(source, file.folder)} of {file.spec.name}"
        if any(is_within(path, one) or is_within(one, path) for one in self._written):
            if not self._local_node and os.path.exists(path):
                self._warn(name, "a service may write to it", "mount it with :ro everywhere, or copy it to the service's node")
            return None
        if not is_within(path, str(repository_root(project) or project)):
            self._warn(name, "it is outside the project")
            return None
        check_readable(source)
        target = self._directory / str(len(self._archives))
        with target.open("w+b") as archive:
            try:
                pack_upload(Path(path), file.spec.name, archive)
            except StackdError as error:
                self._warn(name, error.message)
                return None
            size = archive.tell()
            archive.seek(0)
            self._archives.append(target)
            self._uploads.append(f"{name} ({format_binary_size(size)})")
            return Packed(hashlib.file_digest(archive, "sha256").hexdigest(), size)

    def _warn(self, name: str, reason: str, hint: str = "the service's node must have it at the same path") -> None:
        self._warnings.append(WarningView(message=f"{name} is not uploaded, and stays a bind mount: {reason}", hint=hint))

    @cached_property
    def _directory(self) -> Path:
        return Path(self._resources.enter_context(tempfile.TemporaryDirectory(prefix="stackd-")))

    @cached_property
    def _local_node(self) -> str:
        return self._cluster.call(LOCAL_NODE, Empty()).node_id if self._is_local else ""


def _relative_sources(file: StackFile) -> list[str]:
    """Return the absolute paths of the bind mounts that the stack's files give relative to the project."""
    assert file.inputs is not None
    mounts = (item.value for service in load_document(*file.inputs).document.services.values() for item in service.volumes)
    sources = (one.source for one in mounts if one.type == MountType.BIND and is_relative(one.source))
    return sorted({os.path.normpath(os.path.join(file.folder, source)) for source in sources})
