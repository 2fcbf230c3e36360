"""The hazards of override files that Compose would merge, and that nobody has chosen or excluded.

Most such files are for development, so stackd never merges one by itself. But some hold a database's only volume.
"""

from __future__ import annotations

import posixpath
from collections.abc import Iterable

from stackd.spec.compose.dialect import FILE_LIST, listed_files
from stackd.spec.env.variables import Variables
from stackd.spec.hazards import Hazard
from stackd.spec.load_context import SWARM_DIALECT, LoadContext

OVERRIDE_IGNORED = "source.override.ignored"


def undecided_override(path: str) -> Hazard:
    """Return the hazard of the override file at `path`, which starts at the directory of `.stackd.yaml`."""
    name = posixpath.basename(path)
    return Hazard(
        code=OVERRIDE_IGNORED,
        subject=name,
        message=f"{path} is ignored: unlike Docker Compose, stackd does not merge it into {name.replace('.override', '')}",
        choices=("write `overrides: merge` in .stackd.yaml", f"write `exclude: [{path}]` there, if it is for development"),
    )


def unused_file_list(stack: str, around: LoadContext, included: Iterable[str] = ()) -> Hazard | None:
    """Return the hazard of a COMPOSE_FILE in the stack's `.env` that lists a file which is neither merged nor `included`."""
    variables = around.environment
    if around.has_chosen_files or around.dialect == SWARM_DIALECT or not isinstance(variables, Variables):
        return None
    listed = set(map(around.shown, listed_files(variables.own)))
    if listed <= {*map(posixpath.normpath, around.merged), *map(around.shown, included), *_override_paths(around.file)}:
        return None
    if posixpath.normpath(around.file) not in listed and "compose" not in posixpath.basename(around.file):
        return None  # another stack of the same folder
    name = stack.removesuffix(around.named_environment.suffix)
    choices = [f"list the files to merge under `stacks.{name}.files` in .stackd.yaml", "remove the variable"]
    if not (around.is_source or around.is_from_git):
        choices.insert(0, "pass each of the files with -f")
    message = (
        f"{FILE_LIST} in {variables.origins[FILE_LIST]} is ignored: unlike Docker Compose, stackd does not merge its files"
    )
    return Hazard(code=OVERRIDE_IGNORED, subject=FILE_LIST, message=message, choices=tuple(choices))


def _override_paths(file: str) -> tuple[str, ...]:
    """Return the paths that a Compose file's override may have. It is a hazard of its own, until it is merged or excluded."""
    stem = posixpath.splitext(posixpath.normpath(file))[0]
    if posixpath.basename(stem) not in ("compose", "docker-compose"):
        return ()
    return f"{stem}.override.yaml", f"{stem}.override.yml"
