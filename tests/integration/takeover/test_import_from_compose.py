"""Tests of `stackd import compose`, which copies the project's file or generates one from its running containers."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.hosts.compose_project import ComposeProject
from tests.support.hosts.dockerd import PrivateDockerd, private_dockerd
from tests.support.hosts.node import STACKD
from tests.support.images.rootfs import busybox_archive
from tests.support.stack_files.official_client import read_yaml

pytestmark = pytest.mark.needs("root", "docker")

IMAGE = "busybox:1"
OWN_FILE = """\
services:
  web:  # the front
    image: ${IMAGE}
    command: sleep 1000
    volumes: ["./html:/html:ro", "data:/data"]
volumes: {data: }
"""


@pytest.fixture(scope="module")
def dockerd() -> Iterator[PrivateDockerd]:
    with private_dockerd() as dockerd:
        dockerd.import_image(IMAGE, busybox_archive())
        yield dockerd


@pytest.fixture
def project(dockerd: PrivateDockerd, tmp_path: Path) -> Iterator[ComposeProject]:
    """Start a Compose project with one service, `web`, and its Compose file."""
    folder = tmp_path / "project"
    (folder / "html").mkdir(parents=True)
    (folder / "compose.yaml").write_text(OWN_FILE)
    (folder / ".env").write_text(f"IMAGE={IMAGE}\n")
    project = ComposeProject(dockerd, folder)
    mounts = ("-v", f"{folder}/html:/html:ro", "-v", "shop_data:/data", "-e", "PRICE=$5", "-p", "127.0.0.1::80")
    project.run("web", IMAGE, "sleep", "1000", options=mounts)
    yield project
    project.down()


def imported(dockerd: PrivateDockerd, folder: Path, *more: str) -> dict[str, Any]:
    """Run `stackd import compose` and return the only project in its JSON output."""
    command = [*STACKD, "import", "compose", "--docker-host", dockerd.url, "--to", str(folder), "-o", "json", *more]
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=60)
    assert done.returncode == 0, done.stderr
    (found,) = json.loads(done.stdout)["items"]
    return found


def valid(folder: Path) -> bool:
    return subprocess.run([*STACKD, "validate", "-f", str(folder)], check=False, timeout=60).returncode == 0


def test_import_compose_copies_the_original_file_with_comments_and_variables(
    dockerd: PrivateDockerd, project: ComposeProject, tmp_path: Path
) -> None:
    found = imported(dockerd, tmp_path / "stacks")
    folder = tmp_path / "stacks" / "shop"
    assert (folder / "stack.yaml").read_text() == OWN_FILE.replace("./html", f"{project.folder}/html")
    assert (folder / ".env").read_text() == f"IMAGE={IMAGE}\n"
    assert f"bind {project.folder}/html" in [note["subject"] for note in found["notes"]]
    assert valid(folder)


def test_import_compose_generates_a_file_from_containers_if_the_original_is_missing(
    dockerd: PrivateDockerd, project: ComposeProject, tmp_path: Path
) -> None:
    (project.folder / "compose.yaml").unlink()
    found = imported(dockerd, tmp_path / "stacks")
    written = read_yaml((tmp_path / "stacks/shop/stack.yaml").read_bytes())
    web = written["services"]["web"]
    assert web["image"] == IMAGE
    assert web["command"] == ["sleep", "1000"]
    assert web["environment"] == {"PRICE": "$$5"}
    assert sorted(web["volumes"]) == [f"{project.folder}/html:/html:ro", "data:/data"]
    assert "labels" not in web
    assert written["volumes"] == {"data": None}
    assert found["notes"][0]["subject"] == "original Compose file"
    assert valid(tmp_path / "stacks")
