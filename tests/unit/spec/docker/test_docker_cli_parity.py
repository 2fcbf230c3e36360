"""Compares stackd with recorded Docker CLI output for rarely used Compose features (tests/fixtures/oracle)."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from tests.support.stack_files.official_client import (
    DELIBERATE,
    changed_by_defaults,
    comparable,
    differences,
    our_bodies,
    our_config,
    read_yaml,
)

pytestmark = pytest.mark.slow

FOLDERS = sorted(path.parent for path in (Path(__file__).parents[3] / "fixtures" / "oracle").glob("*/stack.yml"))


def folders_with(name: str) -> list[object]:
    return [pytest.param(folder, id=folder.name) for folder in FOLDERS if (folder / name).exists()]


def without_known_differences(found: list[str], form: str) -> list[str]:
    return [line for line in found if not any(part in line for part, where in DELIBERATE if where == form)]


@pytest.mark.parametrize("folder", folders_with("config.yml"))
def test_config_output_matches_docker_stack_config(folder: Path) -> None:
    answer = our_config(folder)
    assert answer.messages == ()
    assert (
        without_known_differences(differences(answer.result, read_yaml((folder / "config.yml").read_bytes())), "config") == []
    )
    assert changed_by_defaults(folder) == []


@pytest.mark.parametrize("folder", folders_with("specs.json"))
def test_api_requests_match_docker_stack_deploy(folder: Path) -> None:
    answer = our_bodies(folder)
    assert answer.messages == ()
    expected = json.loads((folder / "specs.json").read_text())
    assert without_known_differences(differences(comparable(answer.result), comparable(expected)), "specs") == []


COMPOSE_ONLY = ("refused-forbidden", "refused-version")
"""The files that the Docker CLI rejects but Compose and stackd accept: one has `mem_limit`, the other `version: "2.4"`."""


@pytest.mark.parametrize("folder", folders_with("config.error"))
def test_file_rejected_by_docker_stack_config_is_rejected(folder: Path) -> None:
    assert our_config(folder).accepted is (folder.name in COMPOSE_ONLY)


@pytest.mark.parametrize("folder", folders_with("deploy.error"))
def test_file_rejected_by_docker_stack_deploy_is_rejected(folder: Path) -> None:
    assert our_bodies(folder).accepted is (folder.name in COMPOSE_ONLY)


# Individual service settings, in every supported syntax

SETTINGS: list[dict[str, Any]] = json.loads((Path(__file__).parents[3] / "fixtures" / "oracle" / "settings.json").read_text())


def a_folder(path: Path, setting: str) -> Path:
    """Recreate the directory in which the Docker CLI's output for the setting was recorded."""
    image = "" if setting.startswith("image") else "    image: nginx\n"
    objects = "networks: {net: }\nvolumes: {vol: }\nconfigs: {conf: {file: c.txt}}\nsecrets: {sec: {file: c.txt}}\n"
    (path / "stack.yml").write_text(f'version: "3.13"\nservices:\n  s:\n{image}    {setting}\n{objects}')
    (path / "c.txt").write_text("x")
    (path / "e.env").write_text("A=1\nB\n")
    (path / "bad.env").write_text("export A=1\n")
    return path


@pytest.mark.parametrize("row", SETTINGS, ids=lambda row: row["setting"])
def test_service_setting_is_interpreted_like_the_docker_cli(row: dict[str, Any], tmp_path: Path) -> None:
    """A setting that the Docker CLI rejects must be rejected too, unless the newer Compose specification allows it
    (`newer`).
    """
    folder = a_folder(tmp_path, row["setting"])
    config, bodies = our_config(folder), our_bodies(folder)
    assert config.accepted == (row["config"] is not None or row.get("newer", False)), config.messages
    if row["config"] is not None:
        assert without_known_differences(differences(config.result["services"]["s"], row["config"]), "config") == []
        assert changed_by_defaults(folder) == []
        assert bodies.accepted == (row["body"] is not None), bodies.messages
    if row["body"] is not None:
        assert (
            without_known_differences(differences(comparable(bodies.result["services"][0]), comparable(row["body"])), "specs")
            == []
        )
