"""`stackd image`: manage the images that this node stores for running containers without Docker, and the images that were
uploaded to the managers for all nodes to use without a registry.
"""

from __future__ import annotations

import os
import shutil
import sys
import tempfile
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, BinaryIO

import click

from stackd.api.control.images import (
    PUSH_IMAGES,
    PUSHED_IMAGES,
    UNPUSH_IMAGE,
    PushedImageView,
    PushImagesRequest,
    UnpushImageRequest,
)
from stackd.api.local_images import (
    LIST_IMAGES,
    LOAD_IMAGE,
    PRUNE_IMAGES,
    PULL_IMAGE,
    REMOVE_IMAGE,
    ImageProgress,
    ImageView,
    LoadImageRequest,
    PruneImagesRequest,
    PullImageRequest,
    RemoveImageRequest,
)
from stackd.api.rpc.method import Empty
from stackd.base.errors import StackdError
from stackd.base.formatting import format_binary_size
from stackd.cli.commands.images.outdated import outdated
from stackd.cli.commands.images.set_image import set_image
from stackd.cli.core.groups import Group
from stackd.cli.core.invocation import Daemon, Invocation, pass_invocation
from stackd.cli.core.options import example, host_option, local_host_option, output_option
from stackd.cli.render.formats import document, table
from stackd.cli.render.humanize import SHORT_ID, ago, count
from stackd.cli.render.lists import print_list
from stackd.cli.render.results import report, result_option

if TYPE_CHECKING:
    from stackd.base.time import Instant


_PUSHED = click.option("--pushed", is_flag=True, help="Operate on images pushed to the cluster with `stackd image push`.")

_REMOVAL_WARNINGS = {
    "running": "is in use: until it is pushed or built again, its tasks start only on nodes that already have it",
    "waiting": "was waiting to be deployed, and must be pushed or built again",
    "rollback": "was kept for a rollback, which may now fail",
}


@click.group(cls=Group, epilog=example("stackd image ls", "docker save shop/web:1.4 | stackd image load", "stackd image prune"))
def image() -> None:
    """Manage images.

    Local images are those that this node has pulled or loaded to run without Docker Engine. Pushed images are
    available to all nodes.
    """


image.add_command(outdated)
image.add_command(set_image)


@image.command(epilog=example("stackd image ls", "stackd image ls -o json"))
@output_option("table", "json", "name")
@_PUSHED
@host_option
@pass_invocation
def ls(invocation: Invocation, pushed: bool) -> None:
    """List local images and their tasks, or pushed images.

    For a pushed image, USE is `running`, `waiting` to be deployed, kept for the next `rollback`s, in an older release's
    `history`, or `unused`. A built image also shows its commit.
    """
    if pushed:
        with invocation.daemon() as daemon:
            shared = daemon.call(PUSHED_IMAGES, Empty()).items
        print_list(invocation, "PushedImageList", shared, lambda wide: _pushed_table(shared, invocation.now()))
        return
    with invocation.local_daemon() as daemon:
        found = daemon.call(LIST_IMAGES, Empty()).items
    print_list(invocation, "ImageList", found, lambda wide: _table(found, invocation.now()))


@image.command(epilog=example("docker save shop/web:1.4 | stackd image load", "stackd image load web.tar --name shop/web:1.4"))
@click.argument("file", type=click.File("rb"), default="-")
@click.option("--name", default="", metavar="NAME:TAG", help="Name for an image that is unnamed in the archive.")
@output_option("table", "json")
@local_host_option
@pass_invocation
def load(invocation: Invocation, file: BinaryIO, name: str) -> None:
    """Load images from a `docker save` or OCI archive.

    Without FILE, the archive is read from stdin.
    """
    if file.isatty():
        raise click.UsageError("specify an archive, or pipe one in: `docker save NAME | stackd image load`")
    with invocation.local_daemon() as daemon:
        # Pass our file descriptor by its /proc path: the daemon may have another mount namespace, and the input may be a pipe.
        path = f"/proc/{os.getpid()}/fd/{file.fileno()}"
        _print_progress_and_images(invocation, daemon.stream(LOAD_IMAGE, LoadImageRequest(file=path, name=name)))


@image.command(epilog=example("stackd image pull shop/web:1.4", "stackd image pull registry.example.com/shop/web:1.4 -o json"))
@click.argument("name", metavar="IMAGE")
@output_option("table", "json")
@local_host_option
@pass_invocation
def pull(invocation: Invocation, name: str) -> None:
    """Pull an image from a registry.

    Uses the cluster's registry login if the node has it, otherwise the node's `docker login`. Tasks pull their images
    automatically; use this command to pull in advance.
    """
    with invocation.local_daemon() as daemon:
        _print_progress_and_images(invocation, daemon.stream(PULL_IMAGE, PullImageRequest(image=name)))


@image.command(
    epilog=example(
        "stackd image push shop/web:1.4",
        "docker save shop/web:1.4 | stackd image push --file -",
        "stackd image push shop/web:1.4 --context shop",
    )
)
@click.argument("name", metavar="[IMAGE]", default="")
@click.option(
    "--file",
    type=click.File("rb"),
    help="Image archive to push (- for stdin). If its image has no name, IMAGE is used as the name.",
)
@output_option("table", "json")
@host_option
@pass_invocation
def push(invocation: Invocation, name: str, file: BinaryIO | None) -> None:
    """Push an image to all nodes without a registry.

    The image is read from this node, from the Docker Engine that `docker` uses, or from --file. The managers store it and nodes
    fetch it immediately. Nodes that are down or join later fetch it when a task needs it. Services that use this image name get
    the new image in their next tasks.
    """
    from stackd.cli.apply.uploads import upload_image_archive
    from stackd.cli.commands.images.push import export_image, make_seekable

    if not name and file is None:
        raise click.UsageError("specify an image, or an archive with --file")
    with export_image(invocation, name) if file is None else make_seekable(file) as archive, invocation.daemon() as daemon:
        digest = upload_image_archive(daemon, archive, invocation.show_progress)
        request = PushImagesRequest(content=digest, name=name if file is not None else "")
        found = daemon.call(PUSH_IMAGES, request).items
    print_list(invocation, "PushedImageList", found, lambda wide: _pushed_table(found, invocation.now()))


@image.command(epilog=example("stackd image save shop/web:1.4 > web.tar"))
@click.argument("name", metavar="IMAGE")
@local_host_option
@pass_invocation
def save(invocation: Invocation, name: str) -> None:
    """Save a local image to stdout as an archive.

    The archive can be read by `stackd image load` and `docker load`.
    """
    from stackd.cli.commands.images.push import export_from_daemon

    if sys.stdout.isatty():
        raise click.UsageError("cannot write an archive to a terminal; use `stackd image save IMAGE > FILE`")
    with tempfile.TemporaryFile() as file:
        export_from_daemon(invocation, name, file)
        file.seek(0)
        shutil.copyfileobj(file, sys.stdout.buffer)


@image.command(epilog=example("stackd image rm shop/web:1.3", "stackd image rm --pushed shop/web:1.3"))
@click.argument("images", nargs=-1, required=True, metavar="IMAGE...")
@_PUSHED
@result_option
@host_option
@pass_invocation
def rm(invocation: Invocation, images: tuple[str, ...], pushed: bool) -> None:
    """Remove one or more images by name or ID prefix.

    With --pushed, the managers remove them and free their space at once. An image in use is removed with a warning: only nodes
    that already have it can still run it.
    """
    if pushed:
        with invocation.daemon() as daemon:
            _remove_pushed(daemon, images)
        return
    with invocation.local_daemon() as daemon:
        for name in images:
            report(daemon.call(REMOVE_IMAGE, RemoveImageRequest(image=name)).name)


def _remove_pushed(daemon: Daemon, names: Sequence[str]) -> None:
    from stackd.images.reference import normalize_image_name

    uses = {image.name: image.use for image in daemon.call(PUSHED_IMAGES, Empty()).items if not image.is_lost}
    for name in names:
        daemon.call(UNPUSH_IMAGE, UnpushImageRequest(name=name))
        report(name)
        use = uses.get(normalize_image_name(name), "")
        if use in _REMOVAL_WARNINGS:
            click.echo(f"warning: {name} {_REMOVAL_WARNINGS[use]}", err=True)


def _stored_images(daemon: Daemon) -> Sequence[ImageView]:
    """Return the images in stackd's own image store on this node. It is empty on a node that runs its tasks with Docker."""
    try:
        return daemon.call(LIST_IMAGES, Empty()).items
    except StackdError as error:
        if error.code != "image.engine":
            raise
        return ()


@image.command(epilog=example("stackd image prune", "stackd image prune --all"))
@click.option("--all", "loaded", is_flag=True, help="Also remove images loaded from archives, which can't be pulled again.")
@output_option("table", "json")
@local_host_option
@pass_invocation
def prune(invocation: Invocation, loaded: bool) -> None:
    """Remove images that no task has used recently.

    Pulled images are removed automatically after a week without use, or sooner if the disk is 80% full. On a node with Docker,
    only the images that stackd has added are removed. On such a full disk, the files of ended tasks go too.
    """
    with invocation.local_daemon() as daemon:
        pruned = daemon.call(PRUNE_IMAGES, PruneImagesRequest(loaded=loaded))
        left = () if loaded else _stored_images(daemon)
    if invocation.as_json:
        click.echo(document("PrunedImages", pruned))
        return
    for name in pruned.images:
        click.echo(name)
    click.echo(
        f"{count(len(pruned.images), 'image')} removed, {format_binary_size(pruned.freed_bytes) or '0B'} freed", err=True
    )
    if kept := [one.name for one in left if one.loaded and not (one.used_by or one.ended)]:
        click.echo(f"Kept images loaded from archives: {', '.join(kept)}. Use --all to remove them.", err=True)


def _print_progress_and_images(invocation: Invocation, progress: Iterator[ImageProgress]) -> None:
    """Print the progress of an image pull or load, then a table of the resulting images."""
    received = []
    for one in progress:
        if one.image is not None:
            received.append(one.image)
        elif invocation.live:
            click.echo(one.message, err=True)
    print_list(invocation, "ImageList", received, lambda wide: _table(received, invocation.now()))


def _pushed_table(images: Sequence[PushedImageView], now: Instant) -> str:
    lost = " (lost in a cluster restore: push it again)"
    rows = [
        (
            image.name,
            image.commit[:SHORT_ID],
            image.use,
            format_binary_size(image.size_bytes),
            ago(image.pushed_at, now) + lost * image.is_lost,
        )
        for image in sorted(images, key=lambda image: image.pushed_at or "", reverse=True)
    ]
    return table(("NAME", "COMMIT", "USE", "SIZE", "PUSHED"), rows)


def _format_tasks(image: ImageView) -> str:
    """Format the tasks that use an image. Ended tasks are only counted, because they often have the same name as their
    replacement.
    """
    return ", ".join((*image.used_by, *([count(len(image.ended), "ended task")] if image.ended else ())))


def _table(images: Sequence[ImageView], now: Instant) -> str:
    rows = [
        (
            one.name,
            one.id[:SHORT_ID],
            one.platform,
            format_binary_size(one.size_bytes),
            ago(one.used_at, now),
            _format_tasks(one),
        )
        for one in images
    ]
    return table(("NAME", "ID", "PLATFORM", "SIZE", "LAST USED", "USED BY"), rows)
