"""Tests of `stackd new` and `stackd schema`."""

from __future__ import annotations

import json
import socket
import subprocess
import sys
import time
import urllib.request
from pathlib import Path

import pytest

from stackd.spec.schema import schema_text
from tests.support.fakes.cli_runner import CliRunner


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.chdir(tmp_path)
    return tmp_path


def test_new_writes_a_valid_stack_file_that_refers_to_its_schema(stackd: CliRunner, folder: Path) -> None:
    ended = stackd("new", "shop")
    assert (ended.code, ended.out) == (0, "shop/stack.yaml\n")
    assert (folder / "shop/stack.yaml").read_text().startswith("# yaml-language-server: $schema=./stack.schema.json\n")
    assert (folder / "shop/stack.schema.json").read_text() == schema_text()
    assert stackd("validate", "-f", "shop").out == "1 file, no errors\n"
    assert "x-stackd" not in (folder / "shop/stack.yaml").read_text()
    assert {path.name for path in (folder / "shop").iterdir()} == {"stack.yaml", "stack.schema.json"}


def test_starter_stack_serves_http_from_its_image_and_needs_no_root(stackd: CliRunner, folder: Path) -> None:
    stackd("new", "shop")
    (web,) = json.loads(stackd("config", "-f", "shop", "-o", "json").out)["services"].values()
    assert (web["x-stackd"]["executor"], "resources" in web["deploy"]) == ("container", False)
    assert {(port["published"], port["target"]) for port in web["ports"]} == {(8080, 8080)}
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    assert web["command"][0] == "python3"
    program = [sys.executable, *web["command"][1:-1], web["command"][-1].replace("8080", str(port))]
    with subprocess.Popen(program, stderr=subprocess.DEVNULL) as server:
        try:
            assert answer(port) == b"Hello from shop\n"
        finally:
            server.terminate()


def answer(port: int) -> bytes:
    """Wait until the port responds to HTTP, and return the response body."""
    deadline = time.monotonic() + 20
    while True:
        try:
            return urllib.request.urlopen(f"http://127.0.0.1:{port}/", timeout=5).read()
        except OSError:
            assert time.monotonic() < deadline
            time.sleep(0.05)


def test_new_writes_to_the_given_directory(stackd: CliRunner, folder: Path) -> None:
    assert stackd("new", "shop", "--directory", "stacks/front").code == 0
    assert "name: shop\n" in (folder / "stacks/front/stack.yaml").read_text()


def test_new_does_not_overwrite_an_existing_file(stackd: CliRunner, folder: Path) -> None:
    (folder / "shop").mkdir()
    (folder / "shop/stack.yaml").write_text("mine")
    ended = stackd("new", "shop")
    assert ended.code == 3
    assert "error[cli.new.exists]: shop/stack.yaml already exists" in ended.err
    assert (folder / "shop/stack.yaml").read_text() == "mine"
    assert not (folder / "shop/stack.schema.json").exists()


def test_new_rejects_an_invalid_stack_name(stackd: CliRunner, folder: Path) -> None:
    ended = stackd("new", "Shop!")
    assert ended.code == 1
    assert "spec.name.bad" in ended.err
    assert list(folder.iterdir()) == []


def test_new_reports_an_unwritable_path(stackd: CliRunner, folder: Path) -> None:
    (folder / "shop").write_text("a file")
    ended = stackd("new", "shop")
    assert ended.code == 1
    assert "error[cli.new.unwritable]: cannot write shop/stack.yaml" in ended.err


def test_schema_prints_the_bundled_json_schema(stackd: CliRunner, folder: Path) -> None:
    ended = stackd("schema")
    assert ended.out == schema_text()
    assert json.loads(ended.out)["$schema"] == "http://json-schema.org/draft-07/schema#"


def test_the_settings_that_new_wrote_up_to_1_6_do_not_hide_those_around_them(stackd: CliRunner, folder: Path) -> None:
    stackd("new", "shop")
    (folder / "shop/.stackd.yaml").write_text("# Settings for the stacks in this directory.\nrevert_group: alone\n")
    (folder / ".stackd.yaml").write_text("stacks: {shop: {files: [shop/stack.yaml, shop/live.yaml]}}")
    (folder / "shop/live.yaml").write_text("services: {web: {environment: {MODE: live}}}")
    assert "MODE: live" in stackd("config", "-f", "shop").out
