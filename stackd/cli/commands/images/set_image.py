"""`stackd image set`: change an image in stack files. No daemon is needed."""

from __future__ import annotations

from functools import partial
from pathlib import Path

import click

from stackd.cli.core.invocation import Invocation, pass_invocation
from stackd.cli.core.options import example, output_option
from stackd.cli.render.formats import document


@click.command(
    "set",
    epilog=example(
        "stackd image set -f stacks registry.example.com/shop/web:1.5",
        "stackd image set -f stacks --environment staging --pin shop/web:latest",
        "stackd image set -f stacks --commit --push shop/web:1.5",
    ),
)
@click.argument("image")
@click.option(
    "-f",
    "--file",
    "paths",
    multiple=True,
    required=True,
    metavar="PATH",
    type=click.Path(exists=True),
    help="Stack file, or directory to search for stack files (repeatable).",
)
@click.option(
    "--service",
    "services",
    multiple=True,
    metavar="NAME",
    help="Change only this service, such as web or shop_web (repeatable).",
)
@click.option("--environment", default="", metavar="NAME", help="Change only this environment.")
@click.option("--pin", is_flag=True, help="Append the tag's current digest. Uses the credentials of `docker login`.")
@click.option("--allow-side-effects", is_flag=True, help="Accept changes outside the services whose image changes.")
@click.option("--commit", is_flag=True, help="Commit the changed files, and no others.")
@click.option("-m", "--message", default="", metavar="TEXT", help="Commit message (default: Deploy IMAGE).")
@click.option("--push", is_flag=True, help="Push the commit. If another push comes first, repeat the edit on top of it.")
@click.option(
    "--branch",
    default="",
    metavar="NAME",
    help="Branch to push to or create (default: the current one).",
)
@output_option("table", "json")
@pass_invocation
def set_image(
    invocation: Invocation,
    *,
    image: str,
    paths: tuple[str, ...],
    services: tuple[str, ...],
    environment: str,
    pin: bool,
    allow_side_effects: bool,
    commit: bool,
    message: str,
    push: bool,
    branch: str,
) -> None:
    """Change an image's tag in stack files.

    Every service that uses the repository of IMAGE gets its tag. The tag is replaced where it is written: in a stack file, an
    anchor, an overlay or .env. Images that share its version variable change with it. If anything outside these services would
    change, it is listed and nothing is written. No daemon is needed.
    """
    # Imported on demand: the other image commands start without the stack file parser.
    from stackd.cli.image_edit.edit import ImageRequest, prepare_edit, write_files
    from stackd.cli.image_edit.repository import Checkout

    if (push or message) and not commit:
        raise click.UsageError(f"{'--push' if push else '--message'} needs --commit")
    if branch and not push:
        raise click.UsageError("--branch needs --push")
    request = ImageRequest(paths, _pinned(image) if pin else image, services, environment, allow_side_effects)
    message = message or f"Deploy {image}{f' to {environment}' if environment else ''}"
    first = Path(paths[0])
    checkout = Checkout(first if first.is_dir() else first.parent) if commit else None
    if checkout is None:
        write_files((edit := prepare_edit(request)).contents)
    elif push:
        edit = checkout.push(partial(prepare_edit, request), message, branch, partial(click.echo, err=True))
    else:
        checkout.commit(edit := prepare_edit(request), message)
    head = checkout.head() if checkout is not None else ""
    for image_left in edit.unread:
        click.echo(f"warning: {image_left}", err=True)
    if invocation.output == "json":
        fields = {"items": edit.changes, "commit": head, "side_effects": edit.side_effects, "unread": edit.unread}
        click.echo(document("ImageEdit", {"image": request.image, **fields}))
    elif not edit.changes:
        click.echo(f"The image is already {request.image}.")
    else:
        for line in dict.fromkeys(f"{one.file}: {one.service}: {one.before} -> {one.after}" for one in edit.changes):
            click.echo(line)
        for effect in edit.side_effects:
            click.echo(f"Also changed {effect}.")
        if commit:
            click.echo(f"{'Pushed' if push else 'Committed'} {head}.")


def _pinned(image: str) -> str:
    from stackd.images.registry import resolve_digest

    return image if "@" in image else f"{image}@{resolve_digest(image)}"
