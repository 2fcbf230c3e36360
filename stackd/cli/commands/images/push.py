"""Client side of `stackd image push`: exports a local image as an archive to upload."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from typing import BinaryIO

import click

from stackd.api.content import PIECE_BYTES
from stackd.api.local_images import LIST_IMAGES, SAVE_IMAGE, SaveImageRequest
from stackd.api.rpc.method import Empty
from stackd.base.errors import NotFound, StackdError
from stackd.cli.core.invocation import Invocation
from stackd.cli.docker_cli import export_from_docker
from stackd.images.reference import normalize_image_name

_TRY_DOCKER_CODES = (
    "image.unknown",
    "image.engine",
    "image.needs_root",
    "daemon.no_cluster",
    "api.no_daemon",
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
                export_from_docker(invocation.environment, image, file)
            except NotFound:
                click.echo(f"warning: cannot read {image} from Docker; pushing this node's copy of the earlier push", err=True)
                export_from_daemon(invocation, image, file)
        elif not (invocation.is_local and _try_export_from_daemon(invocation, image, file)):
            export_from_docker(invocation.environment, image, file)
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
            if progress.message:
                invocation.show_progress(progress.message)


def _try_export_from_daemon(invocation: Invocation, image: str, file: BinaryIO) -> bool:
    """Export an image from the local daemon into `file`. Return False if the daemon doesn't have the image."""
    try:
        export_from_daemon(invocation, image, file)
    except StackdError as error:
        if error.code not in _TRY_DOCKER_CODES:
            raise
        return False
    return True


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
