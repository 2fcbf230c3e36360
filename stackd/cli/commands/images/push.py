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
from stackd.api.local_images import SAVE_IMAGE, SaveImageRequest
from stackd.base.errors import NotFound, StackdError
from stackd.base.sizes import format_binary_size
from stackd.cli.core.invocation import Daemon, Invocation

_TELL_SHARE = 10
"""Number of progress messages printed during an upload."""

_ELSEWHERE = ("image.unknown", "image.engine", "image.needs_root", "daemon.no_cluster", "api.no_daemon", "api.method.unknown")
"""Error codes from the local daemon after which the image is looked up in Docker Engine instead."""


@contextmanager
def saved(invocation: Invocation, image: str) -> Iterator[BinaryIO]:
    """Yield a temporary archive of `image`, exported from this node or else with `docker save`. Raises StackdError."""
    with tempfile.TemporaryFile() as file:
        if not (invocation.is_local and _is_here(invocation, image, file)):
            _saved_by_docker(invocation, image, file)
        file.seek(0)
        yield file


def saved_by_daemon(invocation: Invocation, image: str, file: BinaryIO) -> None:
    """Export an image from the local daemon into `file`. Raises StackdError."""
    with invocation.own_daemon() as daemon:
        path = f"/proc/{os.getpid()}/fd/{file.fileno()}"
        for progress in daemon.stream(SAVE_IMAGE, SaveImageRequest(image=image, file=path)):
            if invocation.live and progress.message:
                click.echo(progress.message, err=True)


def _is_here(invocation: Invocation, image: str, file: BinaryIO) -> bool:
    """Export an image from the local daemon into `file`. Return False if the daemon doesn't have the image."""
    try:
        saved_by_daemon(invocation, image, file)
    except StackdError as error:
        if error.code not in _ELSEWHERE:
            raise
        return False
    return True


def _saved_by_docker(invocation: Invocation, image: str, file: BinaryIO) -> None:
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
        words = " ".join(done.stderr.decode(errors="replace").split())
        raise NotFound("image.unknown", f"image not found on this node or in Docker Engine: {words}", hint=hint)


@contextmanager
def spooled(file: BinaryIO) -> Iterator[BinaryIO]:
    """Yield a seekable version of `file`. A pipe is copied to a temporary file, because the archive is read twice."""
    if file.seekable():
        yield file
        return
    with tempfile.TemporaryFile() as copy:
        while data := file.read(PIECE_BYTES):
            copy.write(data)
        copy.seek(0)
        yield copy


def send(invocation: Invocation, daemon: Daemon, file: BinaryIO) -> str:
    """Upload a file to the leader, resuming a partial upload. Return its SHA-256 digest."""
    digest = hashlib.file_digest(file, "sha256").hexdigest()  # type: ignore[arg-type]  # BinaryIO supports the required reads
    size = file.seek(0, os.SEEK_END)
    arrived = daemon.call(SEND_CONTENT, SendContentRequest(digest=digest, size_bytes=size)).arrived_bytes
    told = 0
    while arrived < size:
        file.seek(arrived)
        piece = SendContentRequest(digest=digest, size_bytes=size, offset=arrived, data=file.read(PIECE_BYTES))
        arrived = daemon.call(SEND_CONTENT, piece).arrived_bytes
        if invocation.live and (share := _TELL_SHARE * arrived // size) > told:
            told = share
            click.echo(f"sent {format_binary_size(arrived)} of {format_binary_size(size)}", err=True)
    return digest
