"""Generates a `.stackd.yaml` that makes an existing repository deploy as it does with Compose or Swarm."""

from __future__ import annotations

import posixpath
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from stackd.base.errors import StackdError
from stackd.gitops.dialects import DialectChoice, choose_dialects
from stackd.gitops.discovery import SUFFIXES, StackFile, is_conventional, project_name
from stackd.gitops.layout import NEEDS_INCLUDE, derived_name, is_variant
from stackd.gitops.not_stacks import belongs_to_another_tool, declared_name, is_compose_file, yaml_root
from stackd.gitops.patterns import pattern_for
from stackd.gitops.reader import StackReader
from stackd.gitops.settings import DeployRules, SourceSettings
from stackd.gitops.snapshot import SourceTree
from stackd.spec.compose_dialect import PROJECT_NAME
from stackd.spec.load_context import COMPOSE_DIALECT, COMPOSE_FORMAT, DOCKER_FORMAT, SWARM_DIALECT
from stackd.spec.resolve.built_images import NEEDS_BUILD
from stackd.spec.shorthand import MAX_NAME, parse_or_default, stack_name

_PREFERRED = ("stack.yaml", "stack.yml", "compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml")
"""The order in which to choose among several stack files in one directory. After stackd's own names, it is Compose's order."""

_NOT_DEPLOYED = frozenset({"test", "tests", "testdata", "fixtures", "e2e", "example", "examples", "docs", "node_modules"})

_RULES = {
    SWARM_DIALECT: DeployRules(dialect=SWARM_DIALECT, env_file_format=DOCKER_FORMAT),
    COMPOSE_DIALECT: DeployRules(dialect=COMPOSE_DIALECT, env_file_format=COMPOSE_FORMAT),
}


@dataclass(frozen=True, slots=True)
class Proposal:
    """The settings for a repository, and the reason for each stack's dialect, by the path of its file."""

    settings: SourceSettings
    dialects: Mapping[str, DialectChoice]


def propose_settings(
    tree: SourceTree, root_name: str, variables_in: Callable[[str], Mapping[str, str]] = lambda _folder: {}
) -> Proposal:
    """Return the proposed `.stackd.yaml` settings for the repository `tree`. They rely on no defaults, so they also suit an
    existing git source. `variables_in` returns the variables of the `.env` file in a directory, even if git ignores it.
    """
    paths = sorted(tree.paths())
    foreign = [path for path in paths if _is_foreign(tree, path)]
    settings = SourceSettings(
        top=_RULES[COMPOSE_DIALECT],
        skips_errors=True,
        merges_overrides=any(posixpath.splitext(path)[0].endswith("compose.override") for path in paths),
        exclude=tuple(map(pattern_for, (*foreign, *_outranked(set(paths) - set(foreign))))),
    )
    first = StackReader({}, settings=settings)
    found = first.read(tree, root_name)
    folders = {file.folder for file in found.files if is_conventional(file.path)}
    further = [
        path
        for path in sorted(set(paths) - first.paths_read() - {file.path for file in found.files})
        if found.skipped.get(path, NEEDS_INCLUDE) == NEEDS_INCLUDE
        and posixpath.dirname(path) not in folders
        and _may_be_deployed(path)
        and is_compose_file(_text(tree, path))
    ]
    second = StackReader({}, settings=replace(settings, include=tuple(map(pattern_for, further))))
    files = second.read(tree, root_name).files
    parts = set(further) & second.paths_read(with_stack_files=True)
    unbuilt = {stack.file for stack in found.stacks if any(one.code == NEEDS_BUILD for one in stack.warnings)}
    examples = sorted(path for path in unbuilt if not _may_be_deployed(path))
    files = tuple(file for file in files if file.path not in {*parts, *examples})
    listed = [file.path for file in files if file.path not in paths or not _counts_everywhere(file.path)]
    skipped = [path for path, reason in found.skipped.items() if not reason.endswith(NEEDS_INCLUDE)]
    settings = replace(
        settings,
        include=tuple(map(pattern_for, listed)),
        exclude=tuple(map(pattern_for, (*skipped, *examples))),
        names=_names(tree, files, variables_in),
    )
    return _with_dialects(settings, tree, files, second.inputs())


def _with_dialects(
    settings: SourceSettings, tree: SourceTree, files: Sequence[StackFile], inputs: Mapping[str, Iterable[str]]
) -> Proposal:
    """Set the dialect of most stacks at the top level, and that of the others by name. `inputs` has the paths read."""
    texts = {file.path: [_text(tree, path) for path in sorted(inputs[file.path]) if path.endswith(SUFFIXES)] for file in files}
    dialects = choose_dialects({path: list(filter(None, map(yaml_root, own))) for path, own in texts.items()})
    usual = max(_RULES, key=[choice.dialect for choice in dialects.values()].count)
    others = {
        settings.names.get(file.path) or declared_name(_text(tree, file.path)) or file.name: _RULES[dialect]
        for file in files
        if (dialect := dialects[file.path].dialect) != usual
    }
    return Proposal(replace(settings, top=_RULES[usual], stacks=others), dialects)


def settings_document(settings: SourceSettings) -> dict[str, Any]:
    """Return the content of the `.stackd.yaml` for proposed settings."""
    document = {
        "dialect": settings.top.dialect,
        "env_file": settings.top.env_file_format,
        "overrides": "merge" if settings.merges_overrides else "",
        "on_error": "skip-stack" if settings.skips_errors else "",
        "include": list(settings.include),
        "exclude": list(settings.exclude),
        "names": dict(settings.names),
        "stacks": {name: {"dialect": one.dialect, "env_file": one.env_file_format} for name, one in settings.stacks.items()},
    }
    return {key: value for key, value in document.items() if value}


def _is_foreign(tree: SourceTree, path: str) -> bool:
    """Return True for another tool's file that a source would try to load. A file named after Compose is never one."""
    return _counts_everywhere(path) and "compose" not in posixpath.basename(path) and belongs_to_another_tool(_text(tree, path))


def _outranked(paths: Iterable[str]) -> list[str]:
    """Return the conventional stack files that Compose would not choose, because their directory has a preferred one."""
    ranked = sorted(
        (path for path in paths if is_conventional(path)), key=lambda path: _PREFERRED.index(posixpath.basename(path))
    )
    chosen = {posixpath.dirname(path): path for path in reversed(ranked)}
    return sorted(set(ranked) - set(chosen.values()))


def _counts_everywhere(path: str) -> bool:
    """Return True if `path` is recognized as a stack file, with the same stack name, even by a git source that was added with
    an earlier stackd release.
    """
    return is_conventional(path) or ("/" not in path and path.count(".") == 1)


def _may_be_deployed(path: str) -> bool:
    """Return False for examples, and for variants such as `docker-compose.dev.yml` other than the one for production."""
    is_other_variant = is_variant(path) and not {"prod", "production"} & set(
        posixpath.basename(path).replace("-", ".").split(".")
    )
    return not is_other_variant and not _NOT_DEPLOYED & set(path.split("/")[:-1])


def _names(tree: SourceTree, files: Sequence[StackFile], variables_in: Callable[[str], Mapping[str, str]]) -> dict[str, str]:
    """Return a name, made from its path, for each stack whose own name is invalid or not unique. A project that `.env` names
    keeps that name, because the names of its volumes start with it.
    """
    written = {file.path: declared_name(_text(tree, file.path)) or file.name for file in files}
    own = written | {
        file.path: name
        for file in files
        if is_conventional(file.path) and (name := variables_in(file.folder).get(PROJECT_NAME))
    }
    counts = Counter(own.values())
    names: dict[str, str] = {}
    for path, name in own.items():
        if counts[name] == 1 and parse_or_default(stack_name, name, ""):
            names |= {path: name} if name != written[path] else {}
            continue
        last = derived_name(path, name)
        words = (
            [*path.split("/")[:-1], last]
            if posixpath.basename(posixpath.dirname(path)).lower() != last
            else path.split("/")[:-1]
        )
        choices = (project_name("-".join(words[start:]))[-MAX_NAME:] for start in range(max(len(words) - 2, 0), -1, -1))
        if unique := next((one for one in choices if one not in counts and parse_or_default(stack_name, one, "")), ""):
            names[path], counts[unique] = unique, 1
    return names


def _text(tree: SourceTree, path: str) -> bytes:
    try:
        return tree.files(posixpath.dirname(path)).text(posixpath.basename(path))
    except StackdError:
        return b""
