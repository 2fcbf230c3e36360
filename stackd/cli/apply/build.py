"""`stackd apply --build`: builds the images of services with the local Docker, and pushes them to the cluster."""

from __future__ import annotations

import os
import re
import tempfile
from collections.abc import Mapping, Sequence
from dataclasses import replace

import msgspec

from stackd.api.control.images import PUSH_IMAGES, PUSHED_IMAGES, PushImagesRequest
from stackd.api.rpc.method import Empty
from stackd.base.errors import StackdError
from stackd.builds.docker import tag_by_content
from stackd.builds.image_build import BuildPlan, ImageBuild
from stackd.cli.apply.interfaces import Cluster, User
from stackd.cli.apply.uploads import upload_image_archive
from stackd.cli.docker_cli import export_from_docker
from stackd.cli.stack_loading import StackFile
from stackd.images.reference import normalize_image_name
from stackd.spec.build_recipe import unsupported_keys
from stackd.spec.dockerfile import DEFAULT_NAMES
from stackd.spec.document import BuildDocument
from stackd.spec.stack import CONTAINER, ServiceSpec

_REMOTE_CONTEXT = re.compile(r"[a-z]+://|git@")


def build_images(
    files: Sequence[StackFile], variables: Mapping[str, str], user: User
) -> tuple[tuple[StackFile, ...], tuple[str, ...]]:
    """Build the image of each service with a `build` section. Return the stacks with the new image names, and those names."""
    for file in files:
        for name, build in file.loaded.builds.items():
            if unsupported := unsupported_keys(build):
                raise StackdError(
                    "cli.build.unsupported",
                    f"cannot build {file.spec.name}_{name}: build.{unsupported[0]} is not supported",
                    position=file.position(f"services.{name}.build.{unsupported[0]}"),
                    hint="run `docker compose build` and `stackd image push`, and apply without --build",
                )
    built = []
    for file in files:
        services = tuple(
            _built(file, one, variables, user) if one.name in file.loaded.builds else one for one in file.spec.services
        )
        built.append(replace(file, loaded=replace(file.loaded, spec=msgspec.structs.replace(file.spec, services=services))))
    names = (one.task.container.image for file in built for one in file.spec.services if one.name in file.loaded.builds)
    return tuple(built), tuple(dict.fromkeys(names))


def push_images(cluster: Cluster, images: Sequence[str], variables: Mapping[str, str], user: User) -> None:
    """Push the built `images` to the cluster, except those that it already has."""
    pushed = {normalize_image_name(one.name) for one in cluster.call(PUSHED_IMAGES, Empty()).items} if images else set()
    for image in images:
        if normalize_image_name(image) not in pushed:
            user.note(f"Pushing {image}")
            with tempfile.TemporaryFile() as archive:
                export_from_docker(variables, image, archive)
                cluster.call(PUSH_IMAGES, PushImagesRequest(content=upload_image_archive(cluster, archive, user.progress)))


def _built(file: StackFile, service: ServiceSpec, variables: Mapping[str, str], user: User) -> ServiceSpec:
    container, build = service.task.container, file.loaded.builds[service.name]
    name = f"{file.spec.name}_{service.name}"
    user.note(f"Building {name}")
    image_id = ImageBuild(_plan(name, build, file.folder, container.platform), variables).run()
    image = tag_by_content(variables, image_id, container.image)
    container = msgspec.structs.replace(container, image=image, pull_policy="")  # no registry has this name
    task = msgspec.structs.replace(service.task, container=container, executor=service.task.executor or CONTAINER)
    return msgspec.structs.replace(service, task=task)


def _plan(service: str, build: BuildDocument, folder: str, platform: str) -> BuildPlan:
    context = build.context
    dockerfile = build.dockerfile
    if not _REMOTE_CONTEXT.match(context):
        context = os.path.abspath(os.path.join(folder, os.path.expanduser(context)))
        present = (name for name in DEFAULT_NAMES if os.path.exists(os.path.join(context, name)))
        if dockerfile := dockerfile or next(present, ""):
            dockerfile = os.path.join(context, dockerfile)
    return BuildPlan(subject=service, context=context, dockerfile=dockerfile, section=build, platform=platform)
