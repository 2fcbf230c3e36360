"""Tells the files for production from those for development and from samples, for `stackd import repo`. Does no I/O."""

from __future__ import annotations

import posixpath
import re
from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

from stackd.gitops.layout.candidates import derived_name, is_set_aside, is_variant
from stackd.gitops.layout.discovery import SUFFIXES, is_conventional, override_path
from stackd.gitops.layout.not_stacks import services_in

_PRODUCTION = frozenset({"prod", "production"})
_DEPLOYMENT = frozenset({"deploy", "deployment"})
"""These words mark the file for production unless another says so itself."""
_TOOLS = frozenset({"ci", "doc", "docs", "documentation", "e2e", "test", "tests"})
_NOT_DEPLOYED = frozenset({"dev", "development", "local", "debug", "sample", "samples", "example", "examples"})

Services = Mapping[str, bool]
"""The names of a file's services, with True for each that says what to run."""


@dataclass(slots=True)
class FileChoice:
    """The `lists` of files that are stacks, and why other files are `left_out` or `doubtful`, by path."""

    lists: list[tuple[str, ...]] = field(default_factory=list)
    left_out: dict[str, str] = field(default_factory=dict)
    doubtful: dict[str, str] = field(default_factory=dict)


def choose_production_files(texts: Mapping[str, bytes], paths: Iterable[str]) -> FileChoice:
    """Choose among `paths`, directory by directory. Each has at most one conventional name among them."""
    folders: dict[str, dict[str, Services]] = defaultdict(dict)
    for path in sorted(paths):
        if services := services_in(texts[path]):
            folders[posixpath.dirname(path)][path] = services
    choice = FileChoice()
    for files in folders.values():
        aside = [path for path in files if _is_for_development(path, files)]
        choice.left_out |= dict.fromkeys(aside, "is named like a sample or a file for development")
        base = next(filter(is_conventional, files), None)
        production = [path for path in files if base and path not in aside and _is_production_of(base, path)]
        if base is not None and not production:
            production = [path for path in files if path not in aside and _is_production_of(base, path, _DEPLOYMENT)]
        if base is not None and production:
            _choose(choice, base, production, files)
        elif base is None:
            _choose_without_base(choice, {path: services for path, services in files.items() if path not in aside})
    return choice


def _choose(choice: FileChoice, base: str, production: list[str], files: Mapping[str, Services]) -> None:
    """Decide between the files that Compose runs without options, which are for development, and those for `production`."""
    overrides = [path for suffix in SUFFIXES if (path := override_path(base, suffix)) in files]
    chosen = production[0]
    partial = [name for name, is_whole in files[chosen].items() if not is_whole]
    is_overlay = bool(partial or overrides) and all(map(files[base].get, partial))
    is_replacement = not partial and files[base].keys() <= files[chosen].keys()
    if len(production) > 1 or not (is_overlay or is_replacement):
        choice.doubtful |= dict.fromkeys(production, f"may be merged with {base}, or replace it")
        choice.doubtful |= dict.fromkeys((base, *overrides), f"may be only for development, since there is {chosen}")
        return
    stack = (base, chosen) if is_overlay else (chosen,)
    choice.lists.append(stack)
    unused = (path for path in (base, *overrides) if path not in stack)
    choice.left_out |= dict.fromkeys(unused, f"is taken to be for development, since there is {chosen}")


def _choose_without_base(choice: FileChoice, files: Mapping[str, Services]) -> None:
    """Take a complete file for production whose only rivals are for tests or documentation."""
    tools = [path for path in files if is_variant(path) and not _TOOLS.isdisjoint(_words(path))]
    others = [path for path in files if path not in tools]
    if not tools or len(others) != 1:
        return
    (chosen,) = others
    if not _PRODUCTION.isdisjoint(_words(chosen)) and all(files[chosen].values()):
        choice.lists.append((chosen,))
        choice.left_out |= dict.fromkeys(tools, f"is named like a file for tests or documentation, and there is {chosen}")


def _is_production_of(base: str, path: str, marks: frozenset[str] = _PRODUCTION) -> bool:
    """Return True for a name such as `compose.prod.yaml`, but not for that of another stack, such as `prod-db.compose.yaml`."""
    if not is_variant(path) or marks.isdisjoint(_words(path)):
        return False
    return derived_name(path, "") in (derived_name(base, ""), *marks)


def _is_for_development(path: str, files: Mapping[str, Services]) -> bool:
    """Return True if a file's name says so, and it isn't a stack of its own that merely has such a word in its name."""
    if path.removesuffix(posixpath.splitext(path)[1]).endswith(".override") or is_conventional(path):
        return False
    if is_set_aside(path):
        return True
    if _NOT_DEPLOYED.isdisjoint(_words(path)):
        return False
    others = {name for other, services in files.items() if _NOT_DEPLOYED.isdisjoint(_words(other)) for name in services}
    return not all(files[path].values()) or not others.isdisjoint(files[path])


def _words(path: str) -> list[str]:
    return re.split("[._-]", posixpath.basename(path).lower())
