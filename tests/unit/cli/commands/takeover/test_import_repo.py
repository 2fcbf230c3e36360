"""Tests `stackd import repo`, and what `stackd validate` foresees in a checkout."""

from __future__ import annotations

import json

import pytest

from tests.support.stack_files.repositories import STACK, Layout

pytestmark = pytest.mark.needs("git")

NEEDY = """\
services:
  app:
    image: vault:${TAG:?}
    env_file: .env
    volumes: [./data:/data, /opt/keys:/keys, /srv/media:/media]
    secrets: [token]
    networks: [proxy, shared]
    pid: host
networks: {proxy: {external: true}, shared: {external: true}}
secrets: {token: {external: true}}
"""


@pytest.fixture
def checkout(tmp_path):
    files = {
        ".gitignore": ".env\n",
        "vault/compose.yaml": NEEDY,
        "vault/.env": "TAG=1\n",
        "web/compose.yaml": f"{STACK}networks: {{default: {{name: shared}}}}\n",
    }
    return Layout(files, ()).create(tmp_path / "repo")


def test_import_writes_only_the_settings_and_lists_needs_with_their_commands(stackd, checkout):
    done = stackd("import", "repo", str(checkout.path), "-o", "json")
    report = json.loads(done.out)
    assert checkout.git("status", "--short") == "?? .stackd.yaml"
    needs = {key: value for key, value in report["stacks"][0].items() if value}
    assert needs == {
        "name": "vault",
        "file": "vault/compose.yaml",
        "host_access": ["/opt/keys", "host"],
        "external_networks": ["proxy", "shared"],
        "external_secrets": ["token"],
        "variables": ["TAG"],
        "files_not_in_git": ["vault/.env"],
        "volumes": [{"name": "vault_data", "path": "vault/data"}],
    }
    commands = report["commands"]
    assert {"stackd cluster update --allow-add /opt/keys", "stackd secret create token FILE"} <= set(commands)
    assert [command for command in commands if " network " in command] == ["stackd network create proxy"]


def test_import_never_overwrites_settings_and_a_dry_run_writes_nothing(stackd, checkout):
    settings = checkout.path / ".stackd.yaml"
    assert "env_file: compose" in stackd("import", "repo", str(checkout.path), "--dry-run").out
    assert not settings.exists()
    settings.write_text("approval: manual\n")
    assert "exists and was not changed" in stackd("import", "repo", str(checkout.path)).out
    assert settings.read_text() == "approval: manual\n"


def test_validate_warns_of_what_a_git_source_would_refuse_and_fails_with_the_git_option(stackd, checkout):
    plain, strict = (stackd("validate", "-f", str(checkout.path), *option) for option in ((), ("--git",)))
    assert (plain.code, strict.code) == (0, 1)
    assert 'warning[spec.file.missing]: from git: services.app.env_file: file ".env" not found' in plain.out
    assert "error[spec.variable.required]: from git:" in strict.out


def test_validate_sums_up_harmless_warnings_in_one_line(stackd, tmp_path):
    file = tmp_path / "a.yaml"
    file.write_text("services: {a: {image: a, build: ., attach: false}, b: {image: b, build: .}}\n")
    assert stackd("validate", "-f", str(file)).out.count("warning[") == 1
    assert stackd("validate", "-f", str(file), "--all").out.count("warning[") == 3
