"""Client side of `stackd image push`: exports a local image and uploads the archive to the leader."""

from __future__ import annotations

import hashlib
import os
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from typing import BinaryIO

import click

from stackd.api.content import PIECE_BYTES, SEND_CONTENT, SendContentRequest
from stackd.api.local_images import LIST_IMAGES, SAVE_IMAGE, SaveImageRequest
from stackd.api.rpc.method import Empty
from stackd.base.errors import NotFound, StackdError
from stackd.base.formatting import format_binary_size
from stackd.cli.core.invocation import Daemon, Invocation
from stackd.images.reference import normalize_image_name

_PROGRESS_STEPS = 10
"""Number of progress messages printed during an upload."""

_TRY_DOCKER_CODES = (
    "image.unknown",
    "image.engine",
    "image.needs_root",
    "daemon.no_cluster",
    "api.no_daemon",
    "api.method.unknown",
)
"""Error codes which mean that the local stackd daemon can't supply the image to push, so `docker save` is tried instead."""


@contextmanager
def export_image(invocation: Invocation, image: str) -> Iterator[BinaryIO]:
    """Yield a temporary tar archive of `image`, exported from the local stackd daemon's image store or else with `docker save`.

    The node's copy of an earlier push comes last, because it would hide a new build in Docker. Raises StackdError.
    """
    with tempfile.TemporaryFile() as file:
        if invocation.is_local and _is_copy_of_earlier_push(invocation, image):
            try:
                export_from_docker(invocation, image, file)
            except NotFound:
                click.echo(f"warning: cannot read {image} from Docker; pushing this node's copy of the earlier push", err=True)
                export_from_daemon(invocation, image, file)
        elif not (invocation.is_local and _try_export_from_daemon(invocation, image, file)):
            export_from_docker(invocation, image, file)
        file.seek(0)
        yield file


def _is_copy_of_earlier_push(invocation: Invocation, image: str) -> bool:
    try:
        with invocation.local_daemon() as daemon:
            stored = daemon.call(LIST_IMAGES, Empty()).items
    except StackdError as error:
        if error.code not in _TRY_DOCKER_CODES:
            raise
        return False
    return any(one.from_cluster and one.name == normalize_image_name(image) for one in stored)


def export_from_daemon(invocation: Invocation, image: str, file: BinaryIO) -> None:
    """Export an image from the local daemon into `file`. Raises StackdError."""
    with invocation.local_daemon() as daemon:
        path = f"/proc/{os.getpid()}/fd/{file.fileno()}"
        for progress in daemon.stream(SAVE_IMAGE, SaveImageRequest(image=image, file=path)):
            if invocation.live and progress.message:
                click.echo(progress.message, err=True)


def _try_export_from_daemon(invocation: Invocation, image: str, file: BinaryIO) -> bool:
    """Export an image from the local daemon into `file`. Return False if the daemon doesn't have the image."""
    try:
        export_from_daemon(invocation, image, file)
    except StackdError as error:
        if error.code not in _TRY_DOCKER_CODES:
            raise
        return False
    return True


def export_from_docker(invocation: Invocation, image: str, file: BinaryIO) -> None:
    hint = "run `stackd image ls` or `docker image ls` to list images, or use `stackd image push --file ARCHIVE`"
    try:
        done = subprocess.run(
            ["docker", "save", "--", image],
            stdin=subprocess.DEVNULL,
            stdout=file,
            stderr=subprocess.PIPE,
            check=False,
            env=dict(invocation.environment),
        )
    except FileNotFoundError:
        raise NotFound("image.unknown", f'image "{image}" not found on this node', hint=hint) from None
    if done.returncode:
        message = " ".join(done.stderr.decode(errors="replace").split())
        raise NotFound("image.unknown", f"image not found on this node or in Docker Engine: {message}", hint=hint)


@contextmanager
def make_seekable(file: BinaryIO) -> Iterator[BinaryIO]:
    """Yield a seekable version of `file`. A pipe is copied to a temporary file, because an image archive is read twice: once to
    compute its digest and once to upload it.
    """
    if file.seekable():
        yield file
        return
    with tempfile.TemporaryFile() as copy:
        while data := file.read(PIECE_BYTES):
            copy.write(data)
        copy.seek(0)
        yield copy


def upload_file(invocation: Invocation, daemon: Daemon, file: BinaryIO) -> str:
    """Upload a file to the leader, resuming a partial upload. Return its SHA-256 digest."""
    digest = hashlib.file_digest(file, "sha256").hexdigest()  # type: ignore[arg-type]  # BinaryIO supports the required reads
    size = file.seek(0, os.SEEK_END)
    uploaded = daemon.call(SEND_CONTENT, SendContentRequest(digest=digest, size_bytes=size)).arrived_bytes
    reported_step = 0
    while uploaded < size:
        file.seek(uploaded)
        chunk = SendContentRequest(digest=digest, size_bytes=size, offset=uploaded, data=file.read(PIECE_BYTES))
        uploaded = daemon.call(SEND_CONTENT, chunk).arrived_bytes
        if invocation.live and (step := _PROGRESS_STEPS * uploaded // size) > reported_step:
            reported_step = step
            click.echo(f"sent {format_binary_size(uploaded)} of {format_binary_size(size)}", err=True)
    return digest
