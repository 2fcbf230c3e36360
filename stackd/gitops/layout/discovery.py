"""Finds the stack files among the paths of a git commit or local directory, and derives their stack names. Does no I/O.

The conventional names (`layout` adds others; see docs/guides/deploy-from-git.md):

- Every `*.yaml` or `*.yml` file directly in the top directory is a stack, named after the file.
- `stack.yaml`, `compose.yaml` and `docker-compose.yaml` (or `.yml`) are stacks at any depth, named after their directory.
- Hidden files and directories are skipped. A top-level `name:` in the file overrides the derived name.
- A SOPS-encrypted secrets file is not a stack.
- Override files such as `compose.override.yaml`, which Compose merges automatically, are no stacks.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass

from stackd.base.errors import Position, Problem
from stackd.spec.compose.undecided import OVERRIDE_IGNORED, undecided_override

SUFFIXES = (".yaml", ".yml")
_NAMED_AFTER_FOLDER = ("stack", "compose", "docker-compose")
_OVERRIDES = tuple(f"{stem}.override" for stem in _NAMED_AFTER_FOLDER)


@dataclass(frozen=True, slots=True)
class StackFile:
    """A stack file found in a repository or directory: its path from the top, and the stack name to use unless the file sets
    `name:`.

    The source's settings decide the rest: `is_renamed` means that `name` wins over the file's, `is_listed` that `include` has
    exactly this path, and `overrides` are the paths of the files to merge into it. The environment's `overlay` is merged last.
    `is_declared` means that the settings list all of the stack's files (`file_lists`). `undecided_override` is the path of
    a file that Compose would merge, and that the settings neither merge nor exclude.
    """

    path: str
    name: str
    is_renamed: bool = False
    is_listed: bool = False
    overrides: tuple[str, ...] = ()
    overlay: str = ""
    is_declared: bool = False
    undecided_override: str = ""

    @property
    def paths(self) -> tuple[str, ...]:
        """Return the stack file and its `overrides`, in the order in which they are merged."""
        return (self.path, *self.overrides)

    @property
    def folder(self) -> str:
        """Return the stack file's directory, or "" if it is at the top of the repository or directory being deployed."""
        return posixpath.dirname(self.path)


def may_be_stack_file(name: str) -> bool:
    """Return True if a file with this name could be a stack file. A directory walk can skip all other files."""
    return name.endswith(SUFFIXES) and not name.startswith(".")


def is_conventional(path: str) -> bool:
    """Return True for `stack.yaml`, `compose.yaml` and `docker-compose.yaml`, which are named after their directory."""
    return posixpath.splitext(posixpath.basename(path))[0] in _NAMED_AFTER_FOLDER


def override_path(path: str, suffix: str) -> str:
    """Return the path of the override file that Compose merges into the file `path`."""
    return f"{posixpath.splitext(path)[0]}.override{suffix}"


def project_name(folder: str) -> str:
    """Return a directory's name as Compose turns it into a project name: in lower case, without unsupported characters."""
    return re.sub(r"[^a-z0-9_-]", "", folder.lower()).lstrip("_-") or folder


def find_stack_files(paths: Iterable[str], root_name: str) -> tuple[tuple[StackFile, ...], tuple[Problem, ...]]:
    """Return the stack files among `paths`, sorted by path, and any errors and warnings.

    Paths are relative to the root and use `/`. `root_name` is the name of a stack whose directory is the root. Two stack files
    for the same directory are an error, because silently picking one would be a guess.
    """
    found: list[StackFile] = []
    overrides: list[str] = []
    problems: list[Problem] = []
    of_folder: dict[str, str] = {}
    for path in sorted(paths):
        folder, file = posixpath.split(path)
        stem, suffix = posixpath.splitext(file)
        if suffix not in SUFFIXES or any(part.startswith(".") for part in path.split("/")):
            continue
        if not path.isprintable():
            problems.append(Problem("source.path.bad", f"the path {path!a} contains unprintable characters"))
        elif stem in _NAMED_AFTER_FOLDER:
            if folder in of_folder:
                problems.append(_ambiguous(of_folder[folder], path))
                continue
            of_folder[folder] = path
            found.append(StackFile(path, project_name(posixpath.basename(folder) or root_name)))
        elif not folder:
            found.append(StackFile(path, stem))
        elif stem in _OVERRIDES:
            overrides.append(path)
    problems += [_override(path) for path in overrides if posixpath.dirname(path) in of_folder]
    return tuple(found), tuple(problems)


def is_override(path: str, problems: Iterable[Problem]) -> bool:
    """Return True if a file that failed to load with `problems` is a Compose override file without a stack name."""
    is_nameless = any(each.code == "spec.name.bad" and each.position == Position(path) for each in problems)
    return is_nameless and posixpath.splitext(posixpath.basename(path))[0] in _OVERRIDES


def filter_load_problems(path: str, problems: tuple[Problem, ...]) -> tuple[Problem, ...]:
    """Return the load errors to report for the YAML file at `path`, leaving out those of files that are not meant to be stacks.

    A Compose override file gets only a warning that it is ignored. An encrypted secrets file gets nothing.
    """
    stem = posixpath.splitext(posixpath.basename(path))[0]
    if stem not in _NAMED_AFTER_FOLDER and any(each.code == "spec.yaml.no_stack" for each in problems):
        return ()
    return (_override(path),) if is_override(path, problems) else problems


def drop_used_override_warnings(problems: Iterable[Problem], read: Callable[[], Collection[str]]) -> tuple[Problem, ...]:
    """Remove the warning that a `compose.override.yaml` is ignored if a stack file explicitly references that file. `read`
    returns the paths of all referenced files.
    """
    found = tuple(problems)
    if not any(each.code == OVERRIDE_IGNORED for each in found):
        return found
    paths = read()
    return tuple(each for each in found if each.code != OVERRIDE_IGNORED or (each.position and each.position.file not in paths))


def _override(path: str) -> Problem:
    hazard = undecided_override(path)
    return Problem(hazard.code, hazard.message, Position(path), hazard.hint, severity="warning", subject=hazard.subject)


def _ambiguous(first: str, second: str) -> Problem:
    return Problem(
        "source.stack.ambiguous",
        f"found two stack files in the same directory: {first} and {second}",
        position=Position(second),
        hint="remove one of them, move it to its own directory, or list it under exclude in .stackd.yaml",
    )
