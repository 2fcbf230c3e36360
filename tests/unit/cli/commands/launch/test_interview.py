"""Tests what a person has to read, and what a stopped launch remembers."""

import json

import click
import pytest

from stackd.cli.commands.launch import workflow
from tests.support.builders.sources import write
from tests.support.stack_files.untidy_shop import COMPOSE
from tests.unit.cli.commands.launch.conftest import ANSWERS, NO_BACKUP, NO_MIGRATION, NewServer

pytestmark = [pytest.mark.slow, pytest.mark.needs("git")]

VALUES = ANSWERS[4:]
TYPED = [("Host name for web", "typed.test"), ("must be kept", "none")]


@pytest.fixture(autouse=True)
def without_override(shop):
    shop.git("rm", "compose.override.yaml")
    shop.git("commit", "-m", "Leave fewer questions")


def test_routine_proposals_fold_and_keep_their_keys(launch, shop):
    shop.commit({"compose.yaml": COMPOSE.replace("services:\n", "services:\n  seed: {image: 'seed:1'}\n")})
    done = launch("--dry-run", "-o", "json", *ANSWERS, "--answer", "web.ready=/up")
    assert "(seed.restart)" in done.err
    assert "(web.restart)" not in done.err
    assert "ready: /up" in done.err
    assert "web.restart" in {finding["key"] for finding in json.loads(done.out)["findings"]}
    assert "(web.restart)" in launch("--dry-run", "--show-all", *ANSWERS).out


def test_fold_opens_on_a_terminal(converse):
    folded, _, opened = converse([NO_MIGRATION, NO_BACKUP, ("to accept", "all")], *ANSWERS).out.partition("routine choices")
    assert "(web.restart)" not in folded
    assert "(web.restart)" in opened


def test_answers_outlive_a_stop_encrypted_and_yield_to_options(converse, launch, tmp_path):
    converse(TYPED, *VALUES)
    assert not [path for path in tmp_path.rglob("*") if path.is_file() and b"typed.test" in path.read_bytes()]
    assert "[typed.test]" in converse([NO_MIGRATION, NO_BACKUP, ("to accept", "")], *VALUES).out
    assert "typed.test" not in launch("--dry-run", *ANSWERS).out


def test_question_returns_when_its_evidence_has_changed(converse, shop):
    converse(TYPED, *VALUES)
    write(shop.path, {"media/picture": ""})
    converse(TYPED[1:], *VALUES)


def test_neither_a_dry_run_nor_an_invalid_answer_is_remembered(converse):
    converse(TYPED, "--dry-run", *VALUES)
    converse([("Host name for web", "https://typed.test")], *VALUES)
    converse(TYPED, *VALUES)


def test_consent_to_a_readable_value_is_not_remembered(converse, launch, shop):
    shop.commit({"compose.yaml": COMPOSE.replace("build: .", "build: .\n    labels: {a: $API_KEY}")})
    assert "[ignore]" in converse([NO_MIGRATION, NO_BACKUP, ("to accept", ""), ("to stop", "1")], *ANSWERS).out
    assert "settled: readable:API_KEY" in launch("--yes", *ANSWERS).err


def test_compose_on_the_server_stops_the_launch_before_any_question(converse, monkeypatch):
    monkeypatch.setattr(NewServer, "run", lambda *_: "shop db")
    assert "Docker Compose runs shop" in converse([]).err


def test_enter_does_not_keep_a_development_server(launch, shop, monkeypatch):
    def prompt(text, default, **_):
        asked.append((text.partition(" (")[0], default))
        raise click.Abort

    asked = []
    shop.commit({"start.sh": "exec nodemon app.js"})
    monkeypatch.setattr(workflow, "will_ask", lambda *_, **__: True)
    monkeypatch.setattr(click, "confirm", lambda *_, **__: False)
    monkeypatch.setattr(click, "prompt", prompt)
    launch(*ANSWERS)
    assert asked == [("web runs a development server", None)]
