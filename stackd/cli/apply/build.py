"""`stackd apply --build`: builds the images of services with the local Docker, and pushes them to the cluster.

An image's tag is a hash of its layers and configuration. So a service is updated exactly when its image has changed, and a
rollback finds the earlier image under its own name.
"""

from __future__ import annotations

import hashlib
import json
import os
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path

import msgspec

from stackd.api.control.images import PUSH_IMAGES, PUSHED_IMAGES, PushImagesRequest
from stackd.api.rpc.method import Empty
from stackd.base.errors import NotFound, StackdError
from stackd.cli.apply.interfaces import Cluster, User
from stackd.cli.apply.uploads import upload_image_archive
from stackd.cli.docker_cli import DockerCli, export_from_docker
from stackd.cli.stack_loading import StackFile
from stackd.images.reference import normalize_image_name
from stackd.spec.document import BuildDocument
from stackd.spec.stack import CONTAINER, ServiceSpec

TAG_DIGITS = 16

_WITHOUT_EFFECT = frozenset({"tags", "cache_to"})
"""Keys of `build` that don't change the image."""

_REMOTE_CONTEXT = re.compile(r"[a-z]+://|git@")


def build_images(
    files: Sequence[StackFile], variables: Mapping[str, str], user: User
) -> tuple[tuple[StackFile, ...], tuple[str, ...]]:
    """Build the image of each service with a `build` section. Return the stacks with the new image names, and those names."""
    for file in files:
        for name, build in file.loaded.builds.items():
            if unsupported := sorted(set(build.other_keys) - _WITHOUT_EFFECT):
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


def build_options(build: BuildDocument, platform: str) -> Iterator[str]:
    """Yield the options of `docker build` for a `build` section, except its paths."""
    yield from (f"--build-arg={name}" if value is None else f"--build-arg={name}={value}" for name, value in build.args.items())
    yield from (f"--label={name}={value}" for name, value in build.labels.items())
    yield from (f"--cache-from={image}" for image in build.cache_from)
    yield from (f"--add-host={host}" for host in build.extra_hosts)
    single = {"network": build.network, "target": build.target, "platform": platform}
    yield from (f"--{option}={value}" for option, value in single.items() if value)


def _built(file: StackFile, service: ServiceSpec, variables: Mapping[str, str], user: User) -> ServiceSpec:
    container, build = service.task.container, file.loaded.builds[service.name]
    name = f"{file.spec.name}_{service.name}"
    user.note(f"Building {name}")
    image_id = _run_build(variables, name, build, file.folder, container.platform)
    docker = DockerCli(variables)
    (details,) = docker.inspect("image", [image_id])
    content = {key: details.get(key) for key in ("Architecture", "Os", "RootFS")}
    content["Config"] = {key: value for key, value in details["Config"].items() if key != "Image"}  # the ID of the parent
    tag = hashlib.sha256(json.dumps(content, sort_keys=True).encode()).hexdigest()[:TAG_DIGITS]
    image = f"{re.sub(r'(:[^/@]*)?(@.*)?$', '', container.image)}:{tag}"
    docker.lines("tag", "--", image_id, image)
    container = msgspec.structs.replace(container, image=image, pull_policy="")  # no registry has this name
    task = msgspec.structs.replace(service.task, container=container, executor=service.task.executor or CONTAINER)
    return msgspec.structs.replace(service, task=task)


def _run_build(variables: Mapping[str, str], service: str, build: BuildDocument, folder: str, platform: str) -> str:
    """Run `docker build`, with its output on stderr, and return the image's ID."""
    is_remote = _REMOTE_CONTEXT.match(build.context)
    context = build.context if is_remote else os.path.abspath(os.path.join(folder, os.path.expanduser(build.context)))
    dockerfile = (
        [f"--file={build.dockerfile if is_remote else os.path.join(context, build.dockerfile)}"] if build.dockerfile else []
    )
    with tempfile.TemporaryDirectory() as scratch:
        id_file = Path(scratch, "id")
        command = ["docker", "build", f"--iidfile={id_file}", *dockerfile, *build_options(build, platform), "--", context]
        try:
            done = subprocess.run(command, stdin=subprocess.DEVNULL, stdout=sys.__stderr__, env=dict(variables), check=False)
        except FileNotFoundError:
            hint = "install the docker CLI here, or build elsewhere and run `stackd image push`"
            raise NotFound("cli.docker.missing", f"cannot build {service}: docker command not found", hint=hint) from None
        if done.returncode:
            message = f"cannot build {service}: docker build exited with {done.returncode}; nothing was deployed"
            raise StackdError("cli.build.failed", message, hint="see Docker's output above")
        return id_file.read_text().strip()
