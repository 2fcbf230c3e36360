"""Which files of a source are stack files, and what their stacks are called. Pure: paths in, stack files out.

The rule, told to users in docs/sources.md:

- every `*.yaml` or `*.yml` directly in the source's root is a stack, named after the file;
- `stack.yaml`, `compose.yaml` and `docker-compose.yaml` (or `.yml`) are stacks in the root and in any folder below it,
  named after their folder;
- hidden files and folders don't count, and a top-level `name:` in the file wins over either name;
- a file with secrets that SOPS has encrypted is no stack;
- `compose.override.yaml` and its like, which Compose puts on top of the file beside them, have no effect: a warning says so.
"""

from __future__ import annotations

import posixpath
from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass

from stackd.base.errors import Position, Problem

SUFFIXES = (".yaml", ".yml")
_NAMED_AFTER_FOLDER = ("stack", "compose", "docker-compose")
_OVERRIDES = tuple(f"{stem}.override" for stem in _NAMED_AFTER_FOLDER)


@dataclass(frozen=True, slots=True)
class StackFile:
    """A stack file by its path from the source's root; `name` is the stack's unless the file says otherwise."""

    path: str
    name: str

    @property
    def folder(self) -> str:
        """The folder the file lies in, "" for the root."""
        return posixpath.dirname(self.path)


def may_be_stack_file(name: str) -> bool:
    """Whether a file called `name` can be a stack file at all: what a walk need not look at otherwise."""
    return name.endswith(SUFFIXES) and not name.startswith(".")


def find_stack_files(paths: Iterable[str], root_name: str) -> tuple[tuple[StackFile, ...], tuple[Problem, ...]]:
    """The stack files among `paths` (relative to the root, `/` between parts), ordered by path.

    `root_name` names stacks whose folder is the root. A folder with two files that would both be its stack is a problem:
    to take one and pass over the other in silence would be a guess. Problems may be warnings."""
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
            problems.append(Problem("source.path.bad", f"{path!a} has characters in its name that can't be shown"))
        elif stem in _NAMED_AFTER_FOLDER:
            if folder in of_folder:
                problems.append(_ambiguous(of_folder[folder], path))
                continue
            of_folder[folder] = path
            found.append(StackFile(path, posixpath.basename(folder) or root_name))
        elif not folder:
            found.append(StackFile(path, stem))
        elif stem in _OVERRIDES:
            overrides.append(path)
    problems += [_override(path) for path in overrides if posixpath.dirname(path) in of_folder]
    return tuple(found), tuple(problems)


def is_override(path: str, problems: Iterable[Problem]) -> bool:
    """Whether a file that was read as a stack, with `problems`, is an override, and names no stack of its own."""
    is_nameless = any(each.code == "spec.name.bad" and each.position == Position(path) for each in problems)
    return is_nameless and posixpath.splitext(posixpath.basename(path))[0] in _OVERRIDES


def without_overrides(path: str, problems: tuple[Problem, ...]) -> tuple[Problem, ...]:
    """What is wrong with a stack file that was found in the root: of an override only that it has no effect, and nothing of a
    file with encrypted secrets."""
    stem = posixpath.splitext(posixpath.basename(path))[0]
    if stem not in _NAMED_AFTER_FOLDER and any(each.code == "spec.yaml.no_stack" for each in problems):
        return ()
    return (_override(path),) if is_override(path, problems) else problems


def unread_overrides(problems: Iterable[Problem], read: Callable[[], Collection[str]]) -> tuple[Problem, ...]:
    """The problems without overrides that some stack file names, and that therefore have an effect: `read` says which files
    were read."""
    found = tuple(problems)
    if not any(each.code == _IGNORED for each in found):
        return found
    paths = read()
    return tuple(each for each in found if each.code != _IGNORED or (each.position and each.position.file not in paths))


_IGNORED = "source.override.ignored"


def _override(path: str) -> Problem:
    name = posixpath.basename(path)
    base = name.replace(".override", "")
    return Problem(
        "source.override.ignored",
        f"{path} has no effect: only Compose puts it on top of {base}",
        position=Position(path),
        hint=f"join the two files: `stackd config -f {base} -f {name}` prints them as one",
        severity="warning",
    )


def _ambiguous(first: str, second: str) -> Problem:
    return Problem(
        "source.stack.ambiguous",
        f"{first} and {second} would both be the stack of their folder",
        position=Position(second),
        hint="keep one of them, or move one to a folder of its own",
    )
