"""Generates a `.stackd.yaml` that makes an existing repository deploy as it does with Compose or Swarm."""

from __future__ import annotations

import itertools
import posixpath
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence, Set
from dataclasses import dataclass, replace
from typing import Any

from stackd.base.errors import StackdError
from stackd.gitops.layout.candidates import NEEDS_INCLUDE, derived_name, find_candidates, is_variant
from stackd.gitops.layout.discovery import SUFFIXES, StackFile, is_conventional, project_name
from stackd.gitops.layout.end_to_end import in_end_to_end_folder
from stackd.gitops.layout.not_stacks import belongs_to_another_tool, declared_name, is_compose_file, services_in, yaml_root
from stackd.gitops.onboarding.dialects import DialectChoice, choose_dialects
from stackd.gitops.onboarding.doubtful_files import doubtful_files
from stackd.gitops.onboarding.production_files import FileChoice, choose_production_files
from stackd.gitops.onboarding.proposed_builds import with_builds
from stackd.gitops.reader import StackReader
from stackd.gitops.settings.file import DeployRules, SourceSettings
from stackd.gitops.settings.patterns import pattern_for
from stackd.gitops.snapshot import SourceTree
from stackd.spec.compose.dialect import FILE_LIST, listed_files
from stackd.spec.env.dotenv import VARIABLES_FILE
from stackd.spec.load_context import COMPOSE_DIALECT, COMPOSE_FORMAT, DOCKER_FORMAT, PROJECT_NAME, SWARM_DIALECT
from stackd.spec.resolve.built_images import NEEDS_BUILD
from stackd.spec.syntax.shorthand import MAX_NAME, parse_or_default, stack_name

_PREFERRED = ("stack.yaml", "stack.yml", "compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml")
"""The order in which to choose among several stack files in one directory. After stackd's own names, it is Compose's order."""

_NOT_DEPLOYED = frozenset({"test", "tests", "testdata", "fixtures", "example", "examples", "docs", "node_modules"})

_RULES = {
    SWARM_DIALECT: DeployRules(dialect=SWARM_DIALECT, env_file_format=DOCKER_FORMAT),
    COMPOSE_DIALECT: DeployRules(dialect=COMPOSE_DIALECT, env_file_format=COMPOSE_FORMAT),
}


VariablesIn = Callable[[str], Mapping[str, str]]
"""Returns the variables of the `.env` file in a directory, even if git ignores it."""


@dataclass(frozen=True, slots=True)
class Proposal:
    """The settings for a repository. By path, it has each stack's dialect, why each `doubtful` file was left out,
    and why those in `left_out` aren't deployed.
    """

    settings: SourceSettings
    dialects: Mapping[str, DialectChoice]
    doubtful: Mapping[str, str]
    left_out: Mapping[str, str]


def propose_settings(
    tree: SourceTree, root_name: str, variables_in: VariablesIn = lambda _folder: {}, given: tuple[str, ...] = ()
) -> Proposal:
    """Propose the `.stackd.yaml` of a repository. If files are `given`, they are its only stack."""
    paths = sorted(tree.paths())
    texts = {path: _text(tree, path) for path in paths}
    choice = _given_files(texts, given) if given else _chosen_files(tree, texts, root_name, variables_in)
    files, inputs, skipped = _find_stacks(tree, paths, root_name, choice.lists)
    parts = _parts_of(files, inputs)
    left_out = {path: why for path, why in choice.left_out.items() if path not in parts}
    decided = {*parts, *skipped, *left_out}
    doubtful = doubtful_files(texts, {path for path in paths if path not in decided and not _is_example(path)})
    doubtful |= choice.doubtful
    files = [file for file in files if file.is_declared or not (given or file.path in doubtful or file.path in left_out)]
    used = {path for file in files for path in inputs[file.path]}
    doubtful = {path: why for path, why in doubtful.items() if path not in used}
    dialects = dialects_of(tree, files, inputs, doubtful)
    for index, file in enumerate(files):
        if file.overrides and not file.is_declared and dialects[file.path].dialect == SWARM_DIALECT:
            doubtful[file.overrides[0]] = "is merged by Compose, but not by `docker stack deploy`"
            files[index] = replace(file, overrides=(), is_declared=True)
    settings = _settings_for(tree, files, _names(tree, files, inputs, variables_in), dialects)
    left_out = {path: why for path, why in left_out.items() if path not in used and path not in doubtful}
    settings = with_builds(_excluding_others(settings, tree, root_name, files, skipped), tree, root_name, variables_in)
    return Proposal(settings, dialects, dict(sorted(doubtful.items())), left_out)


def _given_files(texts: Mapping[str, bytes], given: tuple[str, ...]) -> FileChoice:
    others = (path for path, text in texts.items() if path not in given and services_in(text))
    return FileChoice([given], dict.fromkeys(others, "is not among the given files"))


def _chosen_files(tree: SourceTree, texts: Mapping[str, bytes], root_name: str, variables_in: VariablesIn) -> FileChoice:
    """Return the lists of files that COMPOSE_FILE gives, and elsewhere those that their names mark for production."""
    paths = list(texts)
    lists, doubtful = _file_lists(tree, paths, variables_in)
    files, inputs, skipped = _find_stacks(tree, paths, root_name, lists)
    merged = {path for file in files if not file.is_declared for path in file.overrides}
    decided = {*(_parts_of(files, inputs) - merged), *doubtful, *skipped}
    choice = choose_production_files(texts, (path for path in paths if path not in decided and not _is_example(path)))
    choice.lists += lists
    choice.doubtful |= doubtful
    return choice


def _parts_of(files: Iterable[StackFile], inputs: Mapping[str, Set[str]]) -> set[str]:
    """Return the paths that belong to a stack without being one by themselves."""
    return {path for file in files for path in inputs[file.path] if path != file.path or file.is_declared}


def dialects_of(
    tree: SourceTree, files: Iterable[StackFile], inputs: Mapping[str, Set[str]], doubtful: Iterable[str]
) -> dict[str, DialectChoice]:
    """Return the dialect that each stack and doubtful file was written for. `inputs` has the paths that a stack reads."""
    read = {path: {path} for path in doubtful} | {file.path: inputs[file.path] for file in files}
    return choose_dialects({path: list(filter(None, map(yaml_root, _yaml_texts(tree, own)))) for path, own in read.items()})


def _file_lists(
    tree: SourceTree, paths: Sequence[str], variables_in: VariablesIn
) -> tuple[list[tuple[str, ...]], dict[str, str]]:
    """Return the lists of files that COMPOSE_FILE gives in `.env` files, and the doubts that they raise about other files."""
    lists = []
    doubtful: dict[str, str] = {}
    for folder in sorted({"", *(posixpath.dirname(path) for path in paths if not _is_example(path))}):
        given = (posixpath.normpath(posixpath.join(folder, path)) for path in listed_files(variables_in(folder)))
        if not (files := tuple(dict.fromkeys(given))):
            continue
        where = f"{FILE_LIST} of {posixpath.join(folder, VARIABLES_FILE)}"
        beside = (path for path in paths if posixpath.dirname(path) == folder and path not in files)
        doubtful |= {path: f"is not in {where}" for path in beside if is_conventional(path) or services_in(_text(tree, path))}
        present = [path for path in files if _text(tree, path)]
        if missing := next((path for path in files if path not in present), ""):
            doubtful |= dict.fromkeys(present, f"is in {where}, with {missing}, which git doesn't have")
        elif posixpath.dirname(files[0]) != folder:
            doubtful |= dict.fromkeys(present, f"is in {where}, but stackd reads the .env beside {files[0]}")
        else:
            lists.append(files)
    return lists, doubtful


def _find_stacks(
    tree: SourceTree, paths: Sequence[str], root_name: str, lists: Iterable[tuple[str, ...]]
) -> tuple[list[StackFile], Mapping[str, Set[str]], list[str]]:
    """Return the possible stacks, the paths that each of them reads, and the files that are certainly no stacks."""
    foreign = [path for path in paths if _is_foreign(tree, path)]
    settings = SourceSettings(
        top=_RULES[COMPOSE_DIALECT],
        stacks={str(number): DeployRules(files=files) for number, files in enumerate(lists)},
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
    stacks = [
        replace(file, name=project_name(posixpath.basename(file.folder) or root_name)) if file.is_declared else file
        for file in files
        if file.is_declared or not (file.path in parts or file.path in examples)
    ]
    skipped = [path for path, reason in found.skipped.items() if not reason.endswith(NEEDS_INCLUDE)]
    return stacks, second.inputs(), [*skipped, *examples]


def _settings_for(
    tree: SourceTree, files: Sequence[StackFile], names: Mapping[str, str], dialects: Mapping[str, DialectChoice]
) -> SourceSettings:
    """Return settings under which `files` are stacks. The dialect of most is set at the top level, and the other by name."""
    usual = max(_RULES, key=[choice.dialect for choice in dialects.values()].count)
    stacks = {}
    for file in files:
        rules = DeployRules() if (dialect := dialects[file.path].dialect) == usual else _RULES[dialect]
        if file.is_declared or dialect != usual:
            stacks[names[file.path]] = replace(rules, files=file.paths if file.is_declared else None)
    single, paths = [file for file in files if not file.is_declared], set(tree.paths())
    return SourceSettings(
        top=_RULES[usual],
        stacks=stacks,
        merges_overrides=any(file.overrides for file in single),
        include=tuple(pattern_for(file.path) for file in single if file.path not in paths or not _counts_everywhere(file.path)),
        names={file.path: names[file.path] for file in single if names[file.path] != _written_name(tree, file)},
    )


def _excluding_others(
    settings: SourceSettings, tree: SourceTree, root_name: str, files: Iterable[StackFile], skipped: Iterable[str]
) -> SourceSettings:
    """Exclude `skipped`, and whatever else a source would load besides `files`. Excluding one file can make another count."""
    paths, wanted, others = list(tree.paths()), {file.path for file in files}, list(skipped)
    while True:
        settings = replace(settings, exclude=(*settings.exclude, *map(pattern_for, others)))
        found = find_candidates(paths, tree.links, root_name, settings).files
        if not (others := [file.path for file in found if file.path not in wanted]):
            return settings


def settings_document(settings: SourceSettings) -> dict[str, Any]:
    """Return the content of the `.stackd.yaml` for proposed settings."""
    document = {
        "variables": list(settings.top.variables or ()),
        "overrides": "merge" if settings.merges_overrides else "",
        "include": list(settings.include),
        "exclude": list(settings.exclude),
        "names": dict(settings.names),
        "stacks": {name: _rules_document(one) for name, one in settings.stacks.items()},
    }
    return _rules_document(settings.top) | {key: value for key, value in document.items() if value}


def _rules_document(rules: DeployRules) -> dict[str, Any]:
    document = {"files": list(rules.files or ()), "dialect": rules.dialect, "env_file": rules.env_file_format}
    written: dict[str, Any] = {key: value for key, value in document.items() if value}
    if rules.builds is not None:
        written["build"] = rules.builds
    return written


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
    """Return True if `path` is taken for a stack file whatever other files there are, so that it needs no `include`."""
    return is_conventional(path) or ("/" not in path and path.count(".") == 1)


def _may_be_deployed(path: str) -> bool:
    """Return False for examples, and for variants such as `docker-compose.dev.yml` other than the one for production."""
    is_other_variant = is_variant(path) and not {"prod", "production"} & set(
        posixpath.basename(path).replace("-", ".").split(".")
    )
    return not is_other_variant and not _is_example(path)


def _is_example(path: str) -> bool:
    return not _NOT_DEPLOYED.isdisjoint(path.split("/")[:-1]) or in_end_to_end_folder(path)


def _names(
    tree: SourceTree, files: Sequence[StackFile], inputs: Mapping[str, Set[str]], variables_in: VariablesIn
) -> dict[str, str]:
    """Return the name of each stack, by path. It keeps its own, which `.env` may set, because the names of its volumes start
    with it. If that is invalid or not unique, one is made from the path, and leaves room for the names of the services.
    """
    names = {file.path: _written_name(tree, file) for file in files} | {
        file.path: name
        for file in files
        if (file.is_declared or is_conventional(file.path)) and (name := variables_in(file.folder).get(PROJECT_NAME))
    }
    counts = Counter(names.values())
    for path, name in names.items():
        if counts[name] > 1 or not parse_or_default(stack_name, name, ""):
            longest = max((len(one) for text in _yaml_texts(tree, inputs[path]) for one in services_in(text)), default=0)
            choices = _names_from_path(path, derived_name(path, name), room=MAX_NAME - longest - 1)
            names[path] = next(one for one in choices if one not in counts and parse_or_default(stack_name, one, ""))
            counts[names[path]] = 1
    return names


def _names_from_path(path: str, last: str, room: int) -> Iterator[str]:
    """Yield names that end in `last`, with more and more of the directories in `path`, and finally numbered ones."""
    words = path.split("/")[:-1]
    words += [] if words and words[-1].lower() == last else [last]
    for start in range(max(len(words) - 2, 0), -1, -1):
        yield project_name("-".join(words[start:]))[: max(room, 1)].rstrip("-_")
    yield from (f"stack-{number}" for number in itertools.count(1))


def _written_name(tree: SourceTree, file: StackFile) -> str:
    paths = reversed(file.paths) if file.is_declared else (file.path,)
    return next(filter(None, (declared_name(_text(tree, path)) for path in paths)), file.name)


def _yaml_texts(tree: SourceTree, paths: Iterable[str]) -> list[bytes]:
    return [_text(tree, path) for path in sorted(paths) if path.endswith(SUFFIXES)]


def _text(tree: SourceTree, path: str) -> bytes:
    try:
        return tree.files("").text(path)
    except StackdError:
        return b""
