"""Sends images to the cluster: finds them on this machine, and brings their archive to the manager that leads."""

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
from stackd.base.sizes import binary_size
from stackd.cli.core.invocation import Daemon, Invocation

_TELL_SHARE = 10
"""How far it is, is said after each tenth."""

_ELSEWHERE = ("image.unknown", "image.engine", "image.needs_root", "daemon.no_cluster", "api.no_daemon", "api.method.unknown")
"""Why the daemon of this machine has no such image: Docker may have it."""


@contextmanager
def saved(invocation: Invocation, image: str) -> Iterator[BinaryIO]:
    """An archive with an image of this node, or of the Docker Engine that `docker` reaches. Raises StackdError."""
    with tempfile.TemporaryFile() as file:
        if not (invocation.is_local and _is_here(invocation, image, file)):
            _saved_by_docker(invocation, image, file)
        file.seek(0)
        yield file


def saved_by_daemon(invocation: Invocation, image: str, file: BinaryIO) -> None:
    """Have an image of this node written to a file. Raises StackdError."""
    with invocation.own_daemon() as daemon:
        path = f"/proc/{os.getpid()}/fd/{file.fileno()}"
        for progress in daemon.stream(SAVE_IMAGE, SaveImageRequest(image=image, file=path)):
            if invocation.live and progress.message:
                click.echo(progress.message, err=True)


def _is_here(invocation: Invocation, image: str, file: BinaryIO) -> bool:
    """Save it if the daemon of this machine has it."""
    try:
        saved_by_daemon(invocation, image, file)
    except StackdError as error:
        if error.code not in _ELSEWHERE:
            raise
        return False
    return True


def _saved_by_docker(invocation: Invocation, image: str, file: BinaryIO) -> None:
    hint = "`stackd image ls` and `docker image ls` list what is here; `stackd image push --file ARCHIVE` takes it from a file"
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
        raise NotFound("image.unknown", f'this node has no image "{image}"', hint=hint) from None
    if done.returncode:
        words = " ".join(done.stderr.decode(errors="replace").split())
        raise NotFound("image.unknown", f"neither this node nor Docker has the image: {words}", hint=hint)


@contextmanager
def spooled(file: BinaryIO) -> Iterator[BinaryIO]:
    """An archive that may come through a pipe, so that it can be read twice."""
    if file.seekable():
        yield file
        return
    with tempfile.TemporaryFile() as copy:
        while data := file.read(PIECE_BYTES):
            copy.write(data)
        copy.seek(0)
        yield copy


def send(invocation: Invocation, daemon: Daemon, file: BinaryIO) -> str:
    """Bring a file to the manager that leads, as far as it isn't there yet; the name of its content."""
    digest = hashlib.file_digest(file, "sha256").hexdigest()  # type: ignore[arg-type]  # it reads like any other
    size = file.seek(0, os.SEEK_END)
    arrived = daemon.call(SEND_CONTENT, SendContentRequest(digest=digest, size_bytes=size)).arrived_bytes
    told = 0
    while arrived < size:
        file.seek(arrived)
        piece = SendContentRequest(digest=digest, size_bytes=size, offset=arrived, data=file.read(PIECE_BYTES))
        arrived = daemon.call(SEND_CONTENT, piece).arrived_bytes
        if invocation.live and (share := _TELL_SHARE * arrived // size) > told:
            told = share
            click.echo(f"sent {binary_size(arrived)} of {binary_size(size)}", err=True)
    return digest
