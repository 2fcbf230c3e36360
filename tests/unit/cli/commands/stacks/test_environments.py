"""Tests of `--environment` and `--suffix` in the commands that read stack files."""

from __future__ import annotations

import json

import pytest

from tests.support.builders.planned_source import app
from tests.support.builders.sources import write


@pytest.fixture(autouse=True)
def repository(tmp_path, monkeypatch):
    files = {
        ".stackd.yaml": "environments: {staging: {}, production: {}}\nstacks: {mail: {only: [staging]}}\n",
        "shop/stack.yaml": app("app:${TAG}", "hostname: '${STACKD_ENVIRONMENT}'"),
        "shop/stack.staging.yaml": "services: {web: {user: tester}}",
        "shop/.env": "TAG=1",
        "shop/.env.staging": "TAG=2",
        "mail/stack.yaml": app(),
    }
    write(tmp_path, files)
    monkeypatch.chdir(tmp_path)


@pytest.mark.parametrize("path", ["shop", "shop/stack.yaml"])
def test_config_command_merges_the_override_files_of_the_selected_environment(stackd, path):
    document = json.loads(stackd("config", "-f", path, "--environment", "staging", "--suffix", "-staging", "-o", "json").out)
    web = document["services"]["web"]
    assert (document["name"], web["image"], web["user"], web["hostname"]) == ("shop-staging", "app:2", "tester", "staging")


def test_files_on_the_command_line_take_precedence_over_the_environments_override_files(stackd, tmp_path):
    write(tmp_path, {"more.yaml": "services: {web: {hostname: other}}", "ci.env": "TAG=3"})
    options = ("-f", "shop", "-f", "more.yaml", "--env-file", "ci.env", "-p", "pr", "--environment", "staging", "-o", "json")
    web = json.loads(stackd("config", *options).out)["services"]["web"]
    assert (web["image"], web["user"], web["hostname"]) == ("app:3", "tester", "other")


@pytest.mark.parametrize("command", ["validate", "config", "plan", "apply"])
@pytest.mark.parametrize("path", ["shop", "shop/stack.yaml"])
def test_a_misspelt_environment_is_an_error(stackd, command, path):
    done = stackd(command, "-f", path, "--environment", "stagign")
    assert done.code == 1
    assert 'did you mean "staging"?' in done.out + done.err


@pytest.mark.parametrize("options", [("--environment", ""), ("--environment", "../x"), ("--suffix", "A B")])
def test_an_invalid_environment_name_or_suffix_is_an_error(stackd, options):
    assert stackd("config", "-f", "shop", *options).code != 0


@pytest.mark.parametrize("path", [".", "shop"])
def test_validate_checks_every_environment(stackd, tmp_path, path):
    assert stackd("validate", "-f", path).out.endswith(", no errors\n")
    write(tmp_path, {"shop/stack.production.yaml": "services: {web: {prots: []}}"})
    done = stackd("validate", "-f", path)
    assert done.code == 1
    assert "shop/stack.production.yaml:1" in done.out
    assert "in production: " in done.out
    assert stackd("validate", "-f", path, "--environment", "staging").code == 0


def test_a_stack_of_another_environment_is_not_applied(stackd):
    done = stackd("apply", "-f", "mail", "--environment", "production")
    assert done.code == 1
    assert "mail/stack.yaml is only for staging" in done.err
    assert stackd("validate", "-f", "mail").code == 0


def test_leaving_out_the_environment_gets_a_warning(stackd):
    assert "add --environment with one of staging, production" in stackd("config", "-f", "shop").err


def test_unused_environment_override_file_is_reported_with_the_option_that_applies_it(stackd, tmp_path):
    (tmp_path / ".stackd.yaml").unlink()
    write(tmp_path, {"shop/stack.yaml": app(), "shop/compose.other.yaml": app()})
    out = stackd("validate", "-f", "shop").out
    assert "shop/stack.staging.yaml: is an environment's override file, which applies only with --environment staging" in out
    assert "shop/compose.other.yaml: counts as a stack only if" in out
