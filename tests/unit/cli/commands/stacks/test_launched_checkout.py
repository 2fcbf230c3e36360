"""Tests that commands read the checkout of a launched application as its source does, and never advise the laptop's values."""

import json
import shlex

import pytest
from msgspec.structs import replace

from stackd.api.control.plans import PLAN_SOURCE
from stackd.api.control.sources import SOURCES, SourcesView
from stackd.base.levels import FEATURE_LEVEL
from stackd.gitops.layout.discovery import StackFile
from stackd.launch.files import OVERLAY, overlay_text, settings_text
from tests.support.builders.sources import write
from tests.support.builders.variables import IDENTITY, RECIPIENT, encrypted
from tests.support.fakes.control_service import a_plan, a_source
from tests.support.stack_files.repositories import Layout

pytestmark = [pytest.mark.slow, pytest.mark.needs("git")]

COMPOSE = """\
services:
  web:
    image: web:1
    env_file: .env
    ports: ["${PORT}:80"]
    volumes: ["/srv/shop-${STACKD_ENVIRONMENT}:/data"]
    environment:
      PASSWORD: ${DB_PASSWORD}
"""
SETTINGS = settings_text("", StackFile("compose.yaml", "shop"), "production", is_deployed=False)
WITH_STAGING = SETTINGS.replace("production: {}", "production: {}\n  staging: {}")
LAPTOP = "DB_PASSWORD=laptop\nPORT=3000\nDEBUG=laptop\n"


def variables(text):
    return encrypted(text, "PORT").decode()


@pytest.fixture
def shop(tmp_path, monkeypatch):
    files = {
        "compose.yaml": COMPOSE,
        OVERLAY: overlay_text([], [".env"]),
        ".stackd.yaml": SETTINGS,
        ".gitignore": ".env\n",
        ".env": LAPTOP,
        ".env.production.enc": variables("DB_PASSWORD=live\nPORT=80\n"),
    }
    repository = Layout(files, ()).create(tmp_path / "shop")
    monkeypatch.chdir(repository.path)
    return repository


@pytest.fixture
def validate(stackd, shop):
    def run(files, *options):
        write(shop.path, files)
        done = stackd("validate", "-f", ".", "-o", "json", *options)
        assert ".env.enc" not in done.out
        assert "encrypt .env " not in done.out
        items = [item for item in json.loads(done.out)["items"] if not item["code"].startswith("policy.")]
        assert (done.code == 0) == all(item["severity"] == "warning" for item in items)
        return items

    return run


@pytest.mark.parametrize("options", [(), ("--git",), ("--git", "--environment", "production"), ("--git", "--profile", "a")])
def test_launched_checkout_is_valid(validate, options):
    assert validate({}, *options) == []


def test_key_on_the_laptop_changes_nothing(validate, stackd):
    files = {"compose.yaml": f"{COMPOSE}      NEW: $NEW\n"}
    without_key = validate(files, "--git")
    stackd.environment["SOPS_AGE_KEY"] = IDENTITY
    assert validate(files, "--git") == without_key != []


def test_mistakes_in_ignored_files_do_not_count(validate):
    files = {".env": 'BROKEN="\n', ".gitignore": ".env\nnotes.yaml\n", "notes.yaml": "services: {a: {imag: a}}"}
    assert validate(files, "--git") == []
    assert validate(files) != []


@pytest.mark.parametrize("laptop", [LAPTOP, f"{LAPTOP}NEW=laptop\n"], ids=["nowhere", "on the laptop"])
@pytest.mark.parametrize("written", ["$NEW", "${NEW:?}"])
def test_variable_that_production_lacks_is_an_error(validate, written, laptop):
    items = validate({"compose.yaml": f"{COMPOSE}      NEW: {written}\n", ".env": laptop}, "--git")
    (error,) = (item for item in items if item["severity"] == "error")
    assert "NEW" in error["message"]
    assert "`stackd secret edit .env.production.enc`" in error["hint"]


@pytest.mark.parametrize("written", ["${DEBUG:-0}", "null"])
def test_laptop_variable_that_production_leaves_out_is_a_warning(validate, written):
    (item,) = validate({"compose.yaml": f"{COMPOSE}      DEBUG: {written}\n"}, "--git")
    assert (item["severity"], item["hint"]) == (
        "warning",
        "run `stackd secret edit .env.production.enc`, and commit the result",
    )


def test_missing_build_secret_belongs_in_the_file_of_production(validate):
    compose = COMPOSE.replace("image: web:1", "build: {context: ., secrets: [pat]}") + "secrets: {pat: {environment: PAT}}\n"
    (item,) = validate({"compose.yaml": compose, "Dockerfile": "FROM scratch\n"}, "--git")
    assert "`stackd secret edit .env.production.enc`" in item["hint"]


def test_each_environment_is_checked_with_its_own_file(validate):
    files = {".stackd.yaml": WITH_STAGING, ".env.staging.enc": variables("PORT=81\nOTHER=1\n")}
    (error,) = (item for item in validate(files, "--git") if item["severity"] == "error")
    assert error["message"].startswith("in staging: from git: ${DB_PASSWORD} would be empty, because .env.staging.enc")
    assert validate(files, "--git", "--environment", "production") == []
    assert validate({".env.staging.enc": variables("PORT=81\nDB_PASSWORD=test\n")}, "--git") == []


def test_environment_without_its_file_is_told_how_to_get_it_into_git(validate):
    def hint(files):
        (item,) = (item for item in validate(files, "--git") if item["code"] == "spec.file.missing")
        return item["hint"]

    assert "`stackd secret edit .env.staging.enc`" in hint({".stackd.yaml": WITH_STAGING})
    ignored = {".gitignore": ".env*\n", ".env.staging.enc": variables("PORT=81\nDB_PASSWORD=test\n")}
    assert "`git -C . add --force .env.staging.enc`" in hint(ignored)


def test_tracked_password_is_replaced_in_the_environment_and_not_copied(validate):
    (item,) = validate({".gitignore": ""}, "--git")
    assert item["code"] == "spec.env_file.secret"
    assert "`stackd secret edit .env.production.enc`" in item["hint"]


def test_hint_works_from_another_directory(stackd, shop, monkeypatch):
    files = {"compose.yaml": f"{COMPOSE}      NEW: $NEW\n", ".sops.yaml": f"creation_rules: [{{age: {RECIPIENT}}}]"}
    write(shop.path, files)
    monkeypatch.chdir(shop.path.parent)
    stackd.environment |= {"SOPS_AGE_KEY": IDENTITY, "EDITOR": "sed -i '$aNEW=1'"}
    items = json.loads(stackd("validate", "--git", "-f", "shop", "-o", "json").out)["items"]
    (hint,) = (item["hint"] for item in items if item["severity"] == "error")
    assert stackd(*shlex.split(hint.split("`")[1])[1:]).code == 0
    assert stackd("validate", "--git", "-f", "shop").code == 0


def test_hint_of_the_reader_names_its_directory(stackd, shop, monkeypatch):
    write(shop.path, {"compose.yaml": f"{COMPOSE}      NEW: ${{NEW:?}}\n"})
    monkeypatch.chdir(shop.path.parent)
    assert "`cd shop && stackd secret edit .env.production.enc`" in stackd("validate", "--git", "-f", "shop").out


def test_all_problems_of_a_stack_are_reported_although_the_source_would_skip_it(validate):
    items = validate({"compose.yaml": f"{COMPOSE}      NEW: $NEW\n    imag: a\n    comand: b\n"}, "--git")
    assert [item["code"] for item in items] == ["spec.key.unknown", "spec.key.unknown", "spec.variable.unset"]


def test_config_shows_what_the_source_reads(stackd, shop):
    arguments = ("config", "-f", ".", "--environment", "production")
    assert "DEBUG: laptop" in stackd(*arguments).out
    shown = stackd(*arguments, "--git").out
    assert "PASSWORD: ${DB_PASSWORD?}" in shown.replace('"', "")
    assert "laptop" not in shown
    assert "`--environment production`" in stackd("config", "--git", "-f", ".").err
    assert stackd("config", "--git", "-f", "compose.yaml").code == 64


def test_plan_for_git_sends_what_a_source_would_read(stackd, shop):
    stackd.control.handlers[SOURCES] = lambda _: SourcesView(items=())
    stackd.control.planned = replace(a_plan(), known_level=FEATURE_LEVEL, environment="production")
    assert stackd("plan", "--git", "-f", ".", "--environment", "production").code == 0
    sent = repr(stackd.control.requests)
    assert "DB_PASSWORD@.env.production.enc" in sent
    assert "laptop" not in sent


@pytest.mark.parametrize(("options", "expected"), [((), "production"), (("--environment", "staging"), "staging")])
def test_plan_is_that_of_production_unless_another_source_is_selected(stackd, shop, options, expected):
    write(shop.path, {".stackd.yaml": WITH_STAGING, ".env.staging.enc": variables("PORT=81\nDB_PASSWORD=test\n")})
    sources = tuple(
        a_source(name=name, environment=name, suffix=suffix, location=str(shop.path), path="")
        for name, suffix in (("staging", "-staging"), ("production", ""))
    )
    stackd.control.handlers[SOURCES] = lambda _: SourcesView(items=sources)
    stackd.control.handlers[PLAN_SOURCE] = lambda _: a_plan()
    assert stackd("plan", "-f", ".", *options).code == 0
    (request,) = (request for method, request in stackd.control.calls if method is PLAN_SOURCE)
    assert request.source == expected
    assert f"DB_PASSWORD@.env.{expected}.enc" in repr(request)
    assert "laptop" not in repr(request)


def test_import_advises_the_file_of_production(stackd, shop):
    assert "secret" not in str(json.loads(stackd("import", "repo", ".", "-o", "json").out)["commands"])
    write(shop.path, {"compose.yaml": f"{COMPOSE}      DEBUG: $DEBUG\n"})
    said = stackd("import", "repo", ".").out
    assert "stackd secret edit .env.production.enc" in said
    assert ".env.enc" not in said


def test_guess_names_the_file_of_production(stackd, shop):
    assert "`stackd secret edit .env.production.enc`" in stackd("env", "set", "A=1").err
    (shop.path / ".env.production.enc").rename(shop.path / "app.production.env.enc")
    assert "`stackd secret edit app.production.env.enc`" in stackd("env", "set", "A=1").err


def test_env_file_with_its_own_version_is_recognized_however_its_path_is_written(validate):
    files = {
        "compose.yaml": COMPOSE.replace("env_file: .env", "env_file: ./src/.env"),
        OVERLAY: overlay_text([], [".env", "src/.env"]),
        "src/.env": "A=laptop\n",
        "src/.env.production.enc": variables("A=live\nPORT=80\n"),
    }
    assert validate(files, "--git") == []
