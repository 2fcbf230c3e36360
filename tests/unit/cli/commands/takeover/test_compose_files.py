"""Tests that `stackd import compose` reuses the original Compose file, or explains why it can't."""

from __future__ import annotations

from pathlib import Path

import pytest

from stackd.cli.commands.takeover.compose_file import with_original_compose_file
from stackd.takeover.compose import import_project
from stackd.takeover.container_types import Engine
from stackd.takeover.result import ImportedStack
from stackd.takeover.swarm_types import decode_response

FILE = "services:\r\n  web:  # für alle\r\n    image: a\r\n    volumes: ['./html:/html']\r\n"


def taken(folder: Path, files: str = "compose.yaml", environment: dict[str, str] | None = None, **labels: str) -> ImportedStack:
    """Import the Compose project `shop` in `folder`, which has one running service, `web`."""
    own = {"project": "shop", "service": "web", "project.working_dir": str(folder), "project.config_files": files, **labels}
    config = {"Image": "a", "Labels": {f"com.docker.compose.{name}": value for name, value in own.items()}}
    container = {"Id": "1" * 64, "Name": "/shop-web-1", "Image": "i", "State": {"Running": True}, "Config": config}
    engine = decode_response({"containers": [container]}, Engine)
    return with_original_compose_file(engine, import_project(engine, "shop"), environment or {})


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_import_copies_a_compose_file_with_windows_encodings_and_line_endings(tmp_path: Path, encoding: str) -> None:
    (tmp_path / "compose.yaml").write_bytes(FILE.encode(encoding))
    assert taken(tmp_path).text.decode() == FILE.replace("./html", f"{tmp_path}/html")


@pytest.mark.parametrize(
    ("text", "files", "why"),
    [
        (None, "compose.yaml", "compose.yaml"),
        ("services: {web: {build: .}}", "compose.yaml", "image"),
        ("services: {other: {image: a}}", "compose.yaml", "does not define the running service web"),
        ("services: {web: {image: a}}", "compose.yaml,more.yaml", "the project has 2 Compose files"),
        ("services: {web: {image: a, env_file: ../secret.env}}", "compose.yaml", "secret.env"),
        ("services: [", "compose.yaml", ""),
    ],
)
def test_import_generates_a_new_file_and_gives_the_reason_if_the_original_is_unusable(
    tmp_path: Path, text: str | None, files: str, why: str
) -> None:
    folder = tmp_path / "shop"
    folder.mkdir()
    (tmp_path / "secret.env").write_text("A=b\n")
    if text is not None:
        (folder / "compose.yaml").write_text(text)
    stack = taken(folder, files)
    assert stack.text == b""
    assert stack.document == {"services": {"web": {"image": "a"}}}
    assert why in stack.notes[0].message
