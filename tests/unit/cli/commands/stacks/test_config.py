"""Tests of `stackd config -f`: the canonical form of stack files, and the equivalent Docker API requests."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from tests.support.fakes.cli_runner import CliRunner

FILE = """\
services:
  web:
    image: nginx:${TAG:-1.27}
    ports: ["8080:80"]
    volumes: ["./html:/srv"]
    environment: {A: 1}
configs: {site: {file: site.conf}}
"""


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    (tmp_path / "shop.yaml").write_text(FILE)
    (tmp_path / "site.conf").write_text("listen 80;\n")
    return tmp_path


def test_config_prints_a_stack_file_in_canonical_form(stackd: CliRunner, folder: Path) -> None:
    ended = stackd("config", "-f", str(folder / "shop.yaml"))
    assert ended.code == 0
    assert (
        ended.out
        == f"""\
version: "3.13"
services:
  web:
    environment:
      A: "1"
    image: nginx:1.27
    ports:
      - mode: ingress
        target: 80
        published: 8080
        protocol: tcp
    volumes:
      - type: bind
        source: {folder}/html
        target: /srv
    x-stackd:
      executor: container
      on_failure: revert-unless-data
      max_restart_delay: 1m0s
      volumes:
        host_folders: local
      update:
        max_crashes: 3
configs:
  site:
    file: {folder}/site.conf
"""
    )


def test_config_prints_the_canonical_form_as_json(stackd: CliRunner, folder: Path) -> None:
    document = json.loads(stackd("config", "-f", str(folder / "shop.yaml"), "-o", "json").out)
    assert document["services"]["web"]["image"] == "nginx:1.27"


def test_config_output_docker_prints_the_docker_api_requests(stackd: CliRunner, folder: Path) -> None:
    bodies = json.loads(stackd("config", "-f", str(folder / "shop.yaml"), "-n", "s", "-o", "docker").out)
    assert list(bodies) == ["networks", "secrets", "configs", "services"]
    assert [network["Name"] for network in bodies["networks"]] == ["s_default"]
    assert bodies["configs"][0]["Data"] == "bGlzdGVuIDgwOwo="
    assert bodies["services"][0]["TaskTemplate"]["ContainerSpec"]["Image"] == "nginx:1.27"


def test_config_merges_several_files_into_one_stack(stackd: CliRunner, folder: Path) -> None:
    (folder / "more.yaml").write_text("services: {web: {environment: {B: 2}}}\n")
    paths = ("-f", str(folder / "shop.yaml"), "-f", str(folder / "more.yaml"))
    document = json.loads(stackd("config", *paths, "-o", "json").out)
    assert document["services"]["web"]["environment"] == {"A": "1", "B": "2"}
    assert stackd("validate", *paths, "-n", "shop").out.endswith("1 file, no errors, 1 warning\n")
    assert stackd("validate", *paths).out.endswith("1 file, no errors, 1 warning\n"), "the second can't stand alone"
    (folder / "more.yaml").write_text("services: {web: {image: nginx}}\n")
    assert "2 files" in stackd("validate", *paths).out


def test_config_rejects_a_directory_with_several_stacks(stackd: CliRunner, folder: Path) -> None:
    (folder / "other.yaml").write_text(FILE)
    ended = stackd("config", "-f", str(folder))
    assert ended.code == 64
    assert "has 2 stack files" in ended.err


def test_config_prints_a_well_formed_file_even_if_it_cannot_be_deployed(stackd: CliRunner, folder: Path) -> None:
    (folder / "shop.yaml").write_text("services: {web: {build: ., volumes: ['data:/data']}}\n")
    path = str(folder / "shop.yaml")
    assert stackd("config", "-f", path).code == 0
    assert "no effect in a stack" in stackd("config", "-f", path).err
    refused = stackd("config", "-f", path, "-o", "docker")
    assert refused.code == 1
    assert "spec.image.missing" in refused.err
    assert "spec.reference.undefined" in refused.err


def test_config_rejects_a_malformed_file_with_the_error_position(stackd: CliRunner, folder: Path) -> None:
    (folder / "shop.yaml").write_text("services: {web: {imag: x}}\n")
    ended = stackd("config", "-f", str(folder / "shop.yaml"))
    assert ended.code == 1
    assert 'shop.yaml:1:18: error[spec.key.unknown]: unknown key "imag"' in ended.err


def test_config_output_deploys_identically_from_another_directory(stackd: CliRunner, folder: Path) -> None:
    text = """\
services:
  web:
    image: nginx
    command: ["sh", "-c", "echo $$HOME"]
    env_file: web.env
    environment: {PASSWORD: "$$2y$$05$$abc", EMPTY: }
    configs: [site]
    profiles: [all]
configs: {site: {content: "host $$host;"}}
x-note: costs $5
"""
    (folder / "shop.yaml").write_text(text)
    (folder / "web.env").write_text("PRICE=$5\n")
    (folder / "else").mkdir()
    printed = stackd("config", "-f", str(folder / "shop.yaml"), "--profile", "all")
    assert "x-note: costs $5\n" in printed.out
    (folder / "else/flat.yaml").write_text(printed.out)
    first, again = (
        stackd("config", "-n", "shop", "-o", "docker", "-f", str(folder / path), *more)
        for path, more in (("shop.yaml", ("--profile", "all")), ("else/flat.yaml", ()))
    )
    assert (first.code, first.err) == (again.code, again.err) == (0, "")
    filled = {"UpdateConfig": {"Parallelism": 1, "FailureAction": "rollback"}}  # the printed file has the default written out
    bodies = json.loads(first.out)
    assert json.loads(again.out) == bodies | {"services": [service | filled for service in bodies["services"]]}
    assert "PRICE=$5" in first.out


def test_config_json_does_not_escape_dollar_signs(stackd: CliRunner, folder: Path) -> None:
    (folder / "shop.yaml").write_text("services: {web: {image: nginx, user: a$$b}}\n")
    assert json.loads(stackd("config", "-f", str(folder / "shop.yaml"), "-o", "json").out)["services"]["web"]["user"] == "a$b"
