"""Stores the uploaded image of a build under a name that its content decides (design/builds)."""

from __future__ import annotations

import asyncio
import hashlib
import json
from pathlib import Path
from typing import TYPE_CHECKING, Any, BinaryIO

from stackd.base.errors import Refused, StackdError
from stackd.base.ids import NodeId
from stackd.base.records import Pairs
from stackd.engine.admit.inputs import RecordBuild
from stackd.engine.state.model.builds import Build
from stackd.engine.state.values import Principal, PushedImage, UserRole
from stackd.images.model import ImageConfig, parse_json
from stackd.manager.core.reply import accepted
from stackd.manager.images.builder_choice import NO_NODE
from stackd.manager.images.push import ArchiveNames, read_upload
from stackd.spec.builds.recipe import built_name

if TYPE_CHECKING:
    from stackd.manager.core.writer import Writer
    from stackd.manager.images.content_replicator import ContentReplicator


async def record_image(
    writer: Writer,
    contents: ContentReplicator,
    key: str,
    content: str,
    principal: Principal,
    role: UserRole = UserRole.ADMIN,
    *,
    replaces: bool = False,
    base_digests: Pairs = (),
    placed_on: NodeId = NO_NODE,
) -> str:
    """Record the archive or layout `content` as the image of the build `key`, and return the name of that build's image.

    Raises StackdError if the build is no longer needed, or the archive isn't one unnamed image of its platform.
    """
    build = writer.view.builds.get(key)
    if build is None:
        message = "cannot record the build: its source has moved to a commit that doesn't need it"
        raise Refused("build.unwanted", message, hint="run the command again to build the new commit")
    await contents.ensure_local((content,))
    upload = await asyncio.to_thread(read_upload, contents.store, content, lambda file, scratch: _name(file, scratch, build))
    await contents.replicate((content, *upload.layers))
    ((name, ids),) = upload.names.ids.items()
    image = PushedImage(
        name=name,
        content=upload.archive.digest,
        size_bytes=upload.archive.size_bytes,
        pushed_at=writer.now,
        ids=ids,
        renamed=True,
        layout=upload.layout,
    )
    command = RecordBuild(
        build=key,
        image=image,
        principal=principal,
        role=role,
        replaces=replaces,
        base_digests=base_digests,
        placed_on=placed_on,
    )
    accepted(await writer.submit(command))
    contents.store.claims.release(principal, (content, *upload.layers))
    recorded = writer.view.builds.get(key)
    return recorded.images[-1].name if recorded is not None and recorded.images else name


def _name(file: BinaryIO, scratch: Path, build: Build) -> ArchiveNames:
    """Name the image in an archive. Names of its own are refused, because loading it would set them on every node."""
    from stackd.images.archive import open_archive  # lazy: most managers never need it

    with open_archive(file, scratch) as archive:
        configs = list(archive.configs())
        hashes = set(map(_content_hash, configs))
        if len(hashes) != 1 or not archive.has_docker_manifest or any(archive.own_names()):
            message = f"cannot record the build of {build.subject}: the archive must hold one image without a name"
            raise StackdError("image.archive.bad", message, hint="create it with `docker save IMAGE_ID`")
        _check_platform(build, parse_json(configs[0], ImageConfig, "the image's config"))
        return ArchiveNames(dict(archive.names(built_name(build.stack, hashes.pop()))))


def _content_hash(config: bytes) -> str:
    """Hash an image's layers and settings. The times of its build and the ID of its parent make no difference."""
    fields = parse_json(config, dict[str, Any], "the image's config")
    content = {key: fields.get(key) for key in ("architecture", "os", "variant", "rootfs", "config")}
    if isinstance(content["config"], dict):
        content["config"] = {key: value for key, value in content["config"].items() if key != "Image"}
    return hashlib.sha256(json.dumps(content, sort_keys=True).encode()).hexdigest()


def _check_platform(build: Build, config: ImageConfig) -> None:
    wanted = build.recipe.platform.split("/")[:2]
    if len(wanted) == 2 and wanted != [config.os, config.architecture]:
        message = f"cannot record the build of {build.subject}: the image is for {config.platform}, not {build.recipe.platform}"
        raise StackdError(
            "image.platform", message, hint="remove --platform from the Dockerfile's last FROM, or set `platform`"
        )
