"""Checks that real-world stack files give the same result as with the Docker CLI, or are rejected for the same reason.

make corpus CORPUS=FOLDER
"""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path

from jsonschema import Draft7Validator

from stackd.base.errors import SpecErrors
from stackd.spec.diagnostics.problems import Problems
from stackd.spec.env.interpolate import interpolate
from stackd.spec.load import parse
from stackd.spec.nodes import plain
from stackd.spec.read.stack import read_stack
from stackd.spec.schema import schema_text
from tests.corpus.corpus_support import folders, show
from tests.support.stack_files.official_client import (
    DELIBERATE,
    ENVIRONMENT,
    Comparison,
    LoadResult,
    changed_by_defaults,
    comparable,
    differences,
    our_bodies,
    our_config,
    read_yaml,
)

CODES = {
    "bad-version-type": {"spec.type", "spec.version.unsupported"},
    "decode": {"spec.value.range", "spec.mount.bad", "spec.port.bad", "spec.type", "spec.size.bad", "spec.command.bad"},
    "decode-volume": {"spec.mount.bad"},
    "external-conflict": {"spec.external.conflict"},
    "file-is-directory": {"spec.file.missing", "spec.file.unreadable"},
    "image": {"spec.image.missing", "spec.image.bad"},
    "interpolation-format": {"spec.variable.syntax", "spec.variable.required"},
    "interpolation-required": {"spec.variable.required"},
    "interpolation-type": {"spec.type", "spec.value.form"},
    "missing-file": {"spec.file.missing", "spec.file.unnamed"},
    "schema-additional-property": {"spec.name.bad", "spec.key.unknown", "spec.key.unsupported"},
    "schema-format": {"spec.port.bad", "spec.duration.bad", "spec.type"},
    "schema-type": {"spec.type", "spec.yaml.empty", "spec.value.choice", "spec.value.form"},
    "schema-unique": {"spec.list.duplicate"},
    "top-level-type": {"spec.type", "spec.yaml.empty"},
    "undefined-reference": {"spec.reference.undefined"},
    "unsupported-option": {"spec.key.unsupported"},
    "unsupported-version": {"spec.version.unsupported"},
    "yaml-duplicate-key": {"spec.yaml.duplicate"},
    "yaml-syntax": {"spec.yaml.syntax", "spec.yaml.tab", "spec.yaml.alias", "spec.yaml.key", "spec.yaml.character"},
}
"""The stackd error codes that correspond to each class of Docker CLI error."""

NEWER = (
    "Additional property name is not allowed",
    "Additional property platform is not allowed",
    "Additional property runtime is not allowed",
    "Additional property group_add is not allowed",
    "Additional property profiles is not allowed",
    "Additional property pull_policy is not allowed",
    "Additional property pids_limit is not allowed",
    "Configuration contains forbidden properties",
    "mem_limit: Set resource limits using deploy.resources",
    "extends: Support for `extends` is not implemented yet",
    "unsupported Compose file version: 2",
    "deploy.replicas must be a integer",
    "command must be a string",
    ":+",
    "depends_on must be a list",
    "must be a string, number or null",
)
"""Docker CLI errors for things that the newer Compose specification allows: version 2.x, new keys, `depends_on` with
conditions, booleans as values of variables and labels, quoted numbers, an empty command, and `${NAME:+word}`.
"""


STRUCTURAL_CODES = frozenset({"spec.key.unknown", "spec.key.unsupported", "spec.type", "spec.list.duplicate"})
"""Error codes that a JSON schema can detect. The others depend on units, other sections, or a short syntax."""


def compare(kind: str, ours: Callable[[Path], LoadResult], accepted: str, refused: str) -> Comparison:
    """Compare stackd's result with the Docker CLI's recorded `kind` result (`config` or `deploy`) for every corpus entry."""
    comparison = Comparison()
    for folder in folders():
        answer = ours(folder)
        if (folder / accepted).exists():
            found = _agreement(folder / accepted, answer, kind)
            outcome = comparison.agreed
        else:
            found = _refusal(folder, refused, kind, answer)
            outcome = comparison.newer if answer.accepted else comparison.refused_by_both
        if found:
            comparison.differing[folder.name] = found
        else:
            outcome.append(folder.name)
    return comparison


def _agreement(theirs: Path, answer: LoadResult, kind: str) -> list[str]:
    if not answer.accepted:
        return list(answer.messages)
    if theirs.suffix == ".json":
        found = differences(comparable(answer.result), comparable(json.loads(theirs.read_text())))
    else:
        found = differences(answer.result, read_yaml(theirs.read_bytes()))
    form = "config" if kind == "config" else "specs"
    return [line for line in found if not any(part in line for part, where in DELIBERATE if where == form)]


def _refusal(folder: Path, refused: str, kind: str, answer: LoadResult) -> list[str]:
    text = (folder / refused).read_text()
    if answer.accepted:
        return [] if any(part in text for part in NEWER) else [f"only the official client refuses: {text}"]
    result = json.loads((folder / "result.json").read_text())
    expected = CODES.get(result[kind]["class"])
    if expected is None:  # unknown error class: both reject the file, and the reasons need a manual comparison
        return []
    return [] if answer.codes & expected or any(part in text for part in NEWER) else [text, *answer.messages]


def test_config_output_matches_docker_cli_for_every_corpus_file() -> None:
    comparison = compare("config", our_config, "config.yml", "config.error")
    show("config", comparison)
    assert not comparison.differing
    assert comparison.agreed


def test_defaults_change_no_key_that_a_corpus_file_writes() -> None:
    accepted = (folder for folder in folders() if (folder / "config.yml").exists())
    assert {folder.name: found for folder in accepted if (found := changed_by_defaults(folder))} == {}


def test_api_requests_match_docker_cli_for_every_corpus_file() -> None:
    comparison = compare("deploy", our_bodies, "specs.json", "deploy.error")
    show("config -o docker", comparison)
    assert not comparison.differing
    assert comparison.agreed


def test_schema_and_loader_agree_on_the_structure_of_every_corpus_file() -> None:
    validator = Draft7Validator(json.loads(schema_text()))
    disagreements = []
    for folder in folders():
        problems = Problems()
        try:
            root = parse((folder / "stack.yml").read_bytes(), "stack.yml", problems)
        except SpecErrors:
            continue  # invalid YAML cannot be validated against a schema
        interpolate(root, ENVIRONMENT, problems)
        if problems.form_is_wrong:
            continue
        read_stack(root, problems)
        seen = [f"{error.json_path}: {error.message}" for error in validator.iter_errors(plain(root))]
        if (seen and not problems.codes) or (problems.codes & STRUCTURAL_CODES and not seen):
            disagreements.append(f"{folder.name}: schema {seen}, loader {sorted(problems.codes)}")
    assert disagreements == []
