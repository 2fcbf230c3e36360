"""Tests the checks of production's env files, and where their values end up."""

import pytest

from stackd.cli.commands.launch import workflow
from stackd.launch.env_files import values_in
from stackd.launch.yaml_edits import value_at
from tests.support.builders.sources import write
from tests.support.stack_files.untidy_shop import COMPOSE, PRODUCTION
from tests.unit.cli.commands.launch.conftest import ANSWERS, NO_BACKUP, NO_MIGRATION

pytestmark = [pytest.mark.slow, pytest.mark.needs("git")]

CUT = "ADMIN_PASSWORD=Xk3$mQ9vLp2\n"
FRONT_END = {
    "compose.yaml": "services: {web: {build: ui, ports: ['80:8000']}}\n",
    "ui/Dockerfile": "FROM node\nCOPY . .\nARG VITE_API\nRUN npm run build\n",
}


@pytest.fixture
def drafts(monkeypatch):
    shown = []
    monkeypatch.setattr(workflow, "_show_commit", lambda _, draft: shown.append(draft))
    return shown


@pytest.mark.parametrize("mode", ["--yes", "--dry-run"])
def test_dollar_that_would_cut_a_password_stops_without_showing_it(launch, tmp_path, mode):
    write(tmp_path, {"live.env": PRODUCTION + CUT})
    done = launch(mode, *ANSWERS)
    assert done.code != 0
    assert "live.env:4" in done.err
    assert "single quotes" in done.err
    assert "mQ9" not in done.out + done.err


def test_dollar_reopens_the_editor_and_is_reported_for_the_checkouts_file(converse, launch, stackd, shop):
    write(shop.path, {".env": PRODUCTION + CUT})
    assert ".env:4:1: warning: a $" in launch("--dry-run", *ANSWERS[:4]).err
    stackd.environment["EDITOR"] = "true"
    done = converse([("to edit", ""), ("to edit", "")], *ANSWERS[:4])
    assert "single quotes" in done.err
    assert "mQ9" not in done.out + done.err


@pytest.mark.parametrize(
    ("entry", "text"),
    [("{path: mail.env, format: raw}", CUT), ("mail.env", "A=$API_KEY\nB=${STACKD_ENVIRONMENT}\nC=${D:-1}\nE='$F'\n")],
)
def test_dollar_is_fine_where_it_is_literal_or_names_a_variable(launch, shop, tmp_path, entry, text):
    shop.commit({"compose.yaml": COMPOSE.replace("image: store:1", f"image: store:1\n    env_file: [{entry}]")})
    write(tmp_path, {"mail.env": text})
    done = launch("--dry-run", *ANSWERS, "--env-file", "mail.env=../mail.env")
    assert done.code == 0, done.err


@pytest.mark.parametrize("variable", ["MAIL_HOST", "COMPOSE_PROJECT_NAME"])
def test_only_a_services_env_file_may_use_a_committed_one_and_the_projects_name(launch, shop, tmp_path, variable):
    compose = COMPOSE.replace("image: store:1", "image: store:1\n    env_file: [common.env, mail.env]")
    shop.commit({"compose.yaml": compose, "common.env": "MAIL_HOST=mail\n"})
    line = f"URL=smtp://${{{variable}}}\n"
    write(tmp_path, {"mail.env": line})
    arguments = ("--dry-run", *ANSWERS, "--env-file", "mail.env=../mail.env")
    assert launch(*arguments).code == 0
    write(tmp_path, {"live.env": PRODUCTION + line})
    assert "live.env:4:1: error" in launch(*arguments).err


def test_repeated_variable_keeps_its_last_value(launch, tmp_path, drafts):
    write(tmp_path, {"live.env": f"{PRODUCTION}API_KEY=later\n"})
    launch("--dry-run", *ANSWERS)
    assert drafts[0].secrets[".env.production.enc"].count(b"API_KEY") == 1
    assert values_in(drafts[0].secrets[".env.production.enc"])["API_KEY"] == "later"


def test_empty_password_is_named_once_without_a_prompt(converse, tmp_path):
    write(tmp_path, {"live.env": f"{PRODUCTION}MAIL_PASSWORD=\n"})
    assert converse([("override", ""), NO_MIGRATION, NO_BACKUP], *ANSWERS).out.count("MAIL_PASSWORD") == 1


def test_front_ends_variable_lives_with_the_stacks_variables(launch, shop, tmp_path, drafts):
    shop.commit(FRONT_END)
    write(shop.path, {"ui/.env.production": "VITE_API=http://localhost"})
    assert "pass `--env-file ui/.env.production=FILE`" in launch("--yes", *ANSWERS[:2]).err
    write(tmp_path, {"ui.env": "VITE_API='https://api.test/a b'\nKEY=live-key\n"})
    done = launch("--dry-run", *ANSWERS[:2], "--env-file", "ui/.env.production=../ui.env")
    assert done.code == 0, done.err
    (draft,) = drafts
    assert values_in(draft.secrets[".env.production.enc"]) == {"VITE_API": "https://api.test/a b"}
    assert draft.readable == {".env.production.enc": ["VITE_API"], "ui/.env.production.enc": []}
    assert values_in(draft.secrets["ui/.env.production.enc"]) == {"KEY": "live-key"}
    web = value_at(draft.files["compose.stackd.yaml"].decode(), ("services", "web"))
    assert web["build"]["args"] == web["environment"] == {"VITE_API": "${VITE_API}"}


def test_public_address_replaces_localhost_in_the_variable_and_not_in_the_overlay(launch, shop, tmp_path, drafts):
    shop.commit({"compose.yaml": "services: {web: {build: {context: ., args: [API]}, ports: ['80:8000']}}\n"})
    write(tmp_path, {"live.env": "API=http://localhost/api\n"})
    launch("--dry-run", *ANSWERS[:2], *ANSWERS[4:])
    assert values_in(drafts[0].secrets[".env.production.enc"]) == {"API": "https://shop.test/api"}
    assert b"API" not in drafts[0].files["compose.stackd.yaml"]
