"""The steps of `stackd apply` that need no cluster: read the stack files, and build their images."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from stackd.api.views import WarningView
from stackd.cli.apply.build import build_images
from stackd.cli.apply.interfaces import User
from stackd.cli.stack_files import load_valid_stacks
from stackd.cli.stack_loading import StackFile
from stackd.cli.stack_selection import StackSelection


class PreparedStacks(NamedTuple):
    """Loaded stack files, and the names of the images that were built for them in the local Docker."""

    files: tuple[StackFile, ...]
    images: tuple[str, ...] = ()


def prepare(selection: StackSelection, variables: Mapping[str, str], user: User, *, builds: bool) -> PreparedStacks:
    """Load the selected stacks, and with `builds` build their images. Raises the errors of `load_valid_stacks`."""
    found = load_valid_stacks(selection, variables, builds=builds)
    user.review(found)
    if builds:
        return PreparedStacks(*build_images(found.stacks, variables, user))
    if unbuilt := [file.spec.name for file in found.stacks if file.loaded.source_builds]:
        message = f"the images of {', '.join(unbuilt)} are not built: `build: true` applies only to a git source"
        user.warn([WarningView(message=message, hint="add --build")])
    return PreparedStacks(found.stacks)
