"""The pinned requirements files in `packaging/` satisfy the dependencies in pyproject.toml."""

from __future__ import annotations

import re
import tomllib
from pathlib import Path

import pytest
from packaging.requirements import Requirement

ROOT = Path(__file__).parents[3]
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
NEEDED = [Requirement(line) for line in PROJECT["dependencies"]]
EXTRAS = {name: [Requirement(line) for line in lines] for name, lines in PROJECT["optional-dependencies"].items()}


def pinned(name: str) -> dict[str, str]:
    """Return the pinned version of each package in a requirements file."""
    lines = re.findall(r"^([\w.-]+)==([^\s;]+)", (ROOT / "packaging" / name).read_text(), re.MULTILINE)
    return dict(lines)


@pytest.mark.parametrize(
    ("name", "asked"),
    [
        ("requirements.txt", [*NEEDED, *EXTRAS["dns"], *EXTRAS["notify"]]),
        ("requirements-dev.txt", [*NEEDED, *EXTRAS["mcp"], *EXTRAS["test"], *EXTRAS["dev"]]),
        ("requirements-lowest.txt", [*NEEDED, *EXTRAS["mcp"], *EXTRAS["test"]]),
    ],
)
def test_each_requirements_file_pins_a_matching_version_of_every_dependency(name: str, asked: list[Requirement]) -> None:
    releases = pinned(name)
    wrong = [
        str(one)
        for one in asked
        if one.name != "stackd" and not one.specifier.contains(releases.get(re.sub(r"[._]", "-", one.name), "0"))
    ]
    assert wrong == [], "`make lock` writes the files anew"


def test_requirements_files_have_hashes_and_no_registry_urls() -> None:
    for path in (ROOT / "packaging").glob("requirements*.txt"):
        text = path.read_text()
        assert "://" not in text
        assert len(pinned(path.name)) == len(re.findall(r"\\\n    --hash=sha256:[0-9a-f]{64}(?: \\\n    --hash=\S+)*\n", text))


@pytest.mark.parametrize("file", ["requirements.txt", "requirements-build.txt"])
def test_production_requirements_pin_the_same_versions_as_the_dev_requirements(file: str) -> None:
    tested = pinned("requirements-dev.txt")
    assert {name: tested.get(name) for name in pinned(file)} == pinned(file)


def test_lock_for_servers_is_the_same_for_each_laptop_and_architecture() -> None:
    assert " ; " not in (ROOT / "packaging/requirements.txt").read_text(), "pip would evaluate a marker for the laptop"
    assert "platform_machine" not in (ROOT / "packaging/requirements-dev.txt").read_text(), "arm64 may need a lock of its own"


def test_the_servers_package_does_not_have_the_sdk_for_coding_agents() -> None:
    assert "mcp" not in pinned("requirements.txt")
