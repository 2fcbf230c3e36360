"""Helpers to compare stackd's output with recorded Docker CLI output.

Each directory holds `stack.yml` and its referenced files, `config.yml` or `config.error` (from `docker stack config`),
`specs.json` or `deploy.error` (from `docker stack deploy`), and `result.json` with the class of each error. The CLI ran in
`/srv/stack` with only PATH and HOME set, and the stack was named `s`.
"""

from __future__ import annotations

import json
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from stackd.base.errors import SpecErrors
from stackd.gitops.trees.directory import DirectoryFiles
from stackd.spec.diagnostics.problems import Problems
from stackd.spec.docker.bodies import docker_bodies
from stackd.spec.load import LoadedDocument, load_document, parse
from stackd.spec.load_context import LoadContext
from stackd.spec.nodes import plain
from stackd.spec.render import render
from stackd.spec.yaml.writer import yaml_text

DIRECTORY = "/srv/stack"
ENVIRONMENT = {"PATH": "/usr/bin:/bin", "HOME": "/srv/stack/home"}
STACK = "s"

UNORDERED = frozenset(
    {
        "Aliases", "CapabilityAdd", "CapabilityDrop", "Configs", "Constraints", "Env", "GenericResources", "Hosts", "Mounts",
        "Networks", "Ports", "Secrets", "Ulimits",
    }
)  # fmt: skip
"""Lists in an API request whose order does not matter."""

DELIBERATE = (
    # stackd honors the host IP of a published port, so it shows it.
    (".host_ip: only ours", "config"),
    # The Docker CLI drops the `x-` keys of networks and volumes that are not external.
    (".x-", "config"),
    # The Docker CLI shows ulimits of 0 as an empty mapping, which it cannot read back.
    (".soft: only ours", "config"),
    (".hard: only ours", "config"),
    # The Docker CLI reads oom_score_adj, but neither shows it nor sends it to that version of Docker Engine.
    (".oom_score_adj: only ours", "config"),
    (".OomScoreAdj: only ours", "specs"),
    # The Docker CLI parses a string that looks like a date and adds a time of day.
    (" 00:00:00 +0000 UTC'", "config"),
    (" 00:00:00 +0000 UTC'", "specs"),
)
"""Intentional differences from the Docker CLI, by path suffix (docs/reference/differences.md)."""


@dataclass(frozen=True)
class LoadResult:
    """The outcome of loading a file: a result, or error codes and messages."""

    result: Any = None
    codes: frozenset[str] = frozenset()
    messages: tuple[str, ...] = ()

    @property
    def accepted(self) -> bool:
        return not self.codes


@dataclass
class Comparison:
    """The result of comparing stackd with the Docker CLI: the names of the stack files, grouped by outcome."""

    agreed: list[str] = field(default_factory=list)
    newer: list[str] = field(default_factory=list)
    refused_by_both: list[str] = field(default_factory=list)
    differing: dict[str, list[str]] = field(default_factory=dict)


class StackFiles:
    """Reads a directory's files as if it were the directory in which the Docker CLI ran."""

    directory = DIRECTORY

    def __init__(self, folder: Path) -> None:
        self._files = DirectoryFiles(folder, confined=False)

    def read(self, path: str) -> bytes:
        return self._files.read(path)


def our_config(folder: Path) -> LoadResult:
    """Return the output of `stackd config` without stackd's defaults, parsed as YAML. See `changed_by_defaults`."""
    try:
        text = yaml_text(render(_loaded(folder).written, DIRECTORY, ENVIRONMENT))
    except SpecErrors as error:
        return _refused(error)
    return LoadResult(read_yaml(text.encode()))


def changed_by_defaults(folder: Path) -> list[str]:
    """Return what `stackd config` prints differently from the file, other than the keys that it adds."""
    loaded = load_folder(folder)
    filled, written = (render(document, DIRECTORY, ENVIRONMENT) for document in (loaded.document, loaded.written))
    return [line for line in differences(filled, written) if not line.endswith(": only ours")]


def our_bodies(folder: Path) -> LoadResult:
    """Return the output of `stackd config -o docker`."""
    try:
        loaded = _loaded(folder)
        problems = Problems()
        bodies = docker_bodies(loaded.written, loaded.around, loaded.sources, problems)
        problems.raise_errors()
    except SpecErrors as error:
        return _refused(error)
    return LoadResult(json.loads(json.dumps(bodies)))


def load_folder(folder: Path) -> LoadedDocument:
    """Load the directory's stack file as a document, even if it has errors."""
    text = (folder / "stack.yml").read_bytes()
    # `docker stack` does not read `.env`.
    context = LoadContext("stack.yml", STACK, StackFiles(folder), ENVIRONMENT, variable_files=(), dialect="swarm")
    return load_document(text, context)


def _loaded(folder: Path) -> LoadedDocument:
    loaded = load_folder(folder)
    loaded.problems.raise_form_errors()
    return loaded


def _refused(error: SpecErrors) -> LoadResult:
    codes = frozenset(problem.code for problem in error.problems)
    return LoadResult(codes=codes, messages=tuple(f"{problem.code}: {problem.message}" for problem in error.problems))


def read_yaml(text: bytes) -> Any:
    return plain(parse(text, "config.yml", Problems()))


def differences(ours: Any, theirs: Any, path: str = "") -> list[str]:
    """Return the paths at which two documents differ, with both values."""
    if isinstance(ours, dict) and isinstance(theirs, dict):
        found = [f"{path}.{name}: missing" for name in theirs.keys() - ours.keys()]
        found += [f"{path}.{name}: only ours" for name in ours.keys() - theirs.keys()]
        for name in sorted(ours.keys() & theirs.keys()):
            found += differences(ours[name], theirs[name], f"{path}.{name}")
        return sorted(found)
    if isinstance(ours, list) and isinstance(theirs, list) and len(ours) == len(theirs):
        pairs = enumerate(zip(ours, theirs, strict=True))
        return [line for index, (one, other) in pairs for line in differences(one, other, f"{path}.{index}")]
    return [] if type(ours) is type(theirs) and ours == theirs else [f"{path}: {ours!r:.100} is not {theirs!r:.100}"]


def comparable(value: Any, name: str = "") -> Any:
    """Normalize an API request by dropping empty values and sorting unordered lists."""
    if isinstance(value, dict):
        parts = {key: comparable(item, key) for key, item in value.items()}
        return {key: item for key, item in parts.items() if item not in (None, "", 0, {}, [])}
    if isinstance(value, list):
        items = [comparable(item) for item in value]
        return sorted(items, key=lambda item: json.dumps(item, sort_keys=True)) if name in UNORDERED else items
    return value
