"""Tests what `validate --git` and a second `launch` say about the later commits of a launched repository."""

import json

import click
import pytest

from stackd.cli.commands.launch import workflow
from tests.support.builders.sources import write
from tests.support.stack_files.launched_shop import CACHE, COMPOSE, FILES, OVERLAY
from tests.support.stack_files.repositories import Layout

pytestmark = [pytest.mark.slow, pytest.mark.needs("git")]

BUILT = {"compose.yaml": COMPOSE.replace("image: web:1", "build: ."), "Dockerfile": "FROM base:1\n"}
WITH_KEY = f"{OVERLAY}x-stackd:\n  public_ports:\n  - old:22\n"


@pytest.fixture
def shop(tmp_path, monkeypatch):
    repository = Layout(FILES | {"mail.env.example": "KEY=\n"}, ()).create(tmp_path / "shop")
    monkeypatch.chdir(repository.path)
    return repository


@pytest.fixture
def new_points(stackd, shop):
    def validate(files):
        write(shop.path, files)
        done = stackd("validate", "--git", "-f", ".", "-o", "json")
        assert (done.code, done.err) == (0, ""), done.out
        return " ".join(item["message"] for item in json.loads(done.out)["items"] if item["code"] == "launch.new")

    return validate


@pytest.fixture
def launch_again(stackd, shop, monkeypatch):
    """Commit what a launch would, and return the keys of its findings."""

    def commit(_session, draft):
        for path, data in (draft.files | draft.sealed).items():
            (shop.path / path).write_bytes(data)
        shop.git("add", ".")
        shop.git("commit", "--allow-empty", "-m", "Deploy with stackd")

    def run(*arguments):
        done = stackd("launch", "--dry-run", "-o", "json", *arguments)
        assert done.code == 0, done.err
        return {finding["key"] for finding in json.loads(done.out)["findings"]}

    monkeypatch.setattr(workflow, "_connect", lambda _: False)
    monkeypatch.setattr(workflow, "_show_commit", commit)
    return run


@pytest.mark.parametrize(
    "files",
    [
        {"app.py": "2"},
        {"compose.yaml": COMPOSE.replace("old:1", "old:2") + "    environment: {LEVEL: '${LEVEL:-1}'}\n"},
        {"compose.yaml": COMPOSE + "  cache: {image: 'cache:1', restart: always, ports: ['127.0.0.1:6379:6379']}\n"},
        {"compose.yaml": COMPOSE + "  migrate: {image: 'web:1'}\n"},
        {"compose.stackd.yaml": OVERLAY.replace("unless-stopped", "on-failure")},
    ],
)
def test_harmless_change_gets_no_warning(new_points, files):
    assert new_points(files) == ""


@pytest.mark.parametrize(
    ("added", "expected"),
    [
        (CACHE, "port 6379 of cache: otherwise it is open"),
        (CACHE, "start cache again"),
        ("    build: .\n    volumes: ['.:/app']\n", "without the mount .:/app"),
        ("    env_file: [{path: mail.env, required: false}]\n", "give values for mail.env"),
    ],
)
def test_new_point_is_named_until_it_is_pushed(new_points, shop, added, expected):
    shop.git("update-ref", "refs/remotes/origin/main", "HEAD")
    shop.commit({"compose.yaml": COMPOSE + added})
    said = new_points({})
    assert expected in said
    assert " old" not in said
    shop.git("update-ref", "refs/remotes/origin/main", "HEAD")
    assert new_points({"compose.yaml": f"{COMPOSE}{added}# more\n"}) == ""


def test_port_that_the_key_closes_is_named_with_its_line(new_points, shop):
    shop.commit({"compose.stackd.yaml": WITH_KEY})
    assert "`- cache:6379`" in new_points({"compose.yaml": COMPOSE + CACHE})


def test_second_launch_offers_the_key_and_closes_only_on_an_answer(launch_again, shop):
    shop.commit({"compose.yaml": COMPOSE + CACHE})
    keys = launch_again("--answer", "cache.close:6379=yes", "--answer", "old.restart=yes")
    assert keys == {"public_ports", "old.close:22", "cache.close:6379", "cache.restart"}
    overlay = (shop.path / "compose.stackd.yaml").read_text()
    assert overlay.startswith(f"{OVERLAY}    cache:\n      restart: unless-stopped")
    assert "- old:22" in overlay
    assert "6379" not in overlay
    assert launch_again() == set()


def test_declined_point_is_not_proposed_again(launch_again, shop):
    shop.commit({"compose.yaml": COMPOSE + CACHE, "compose.stackd.yaml": WITH_KEY})
    assert "cache.restart" in launch_again("--answer", "cache.restart=no")
    assert launch_again() == set()


def test_new_env_file_gets_only_the_values_that_name_it(launch_again, new_points, shop, tmp_path):
    write(tmp_path, {"first.env": "FIRST=a\n", "mail.env": "KEY=live-key\n"})
    shop.commit({"compose.yaml": f"{COMPOSE}    env_file: mail.env\n"})
    launch_again("--env-file", "../first.env", "--env-file", "mail.env=../mail.env")
    encrypted = (shop.path / "mail.production.env.enc").read_text()
    assert "KEY=ENC[" in encrypted
    assert "FIRST" not in encrypted
    assert new_points({}) == ""
    assert launch_again() == set()


def test_renamed_service_is_to_be_renamed_in_the_overlay(stackd, shop):
    write(shop.path, {"compose.yaml": COMPOSE.replace("  web:", "  site:")})
    (item,) = json.loads(stackd("validate", "--git", "-f", ".", "-o", "json").out)["items"]
    assert "renamed or removed web, do the same in compose.stackd.yaml" in item["hint"]


def test_migration_is_asked_for_once_and_only_on_a_terminal(launch_again, shop, monkeypatch):
    shop.commit(BUILT)
    assert "web.migrate" not in launch_again()
    monkeypatch.setattr(workflow, "will_ask", lambda *_, **__: True)
    monkeypatch.setattr(click, "prompt", lambda *_, default, **__: default)
    assert "web.migrate" in launch_again()
    assert "web.migrate" not in launch_again()


def test_script_adds_a_migration_which_needs_no_later_review(launch_again, shop):
    shop.commit(BUILT)
    launch_again("--answer", "web.migrate=./upgrade")
    assert "based_on: web" in (shop.path / "compose.stackd.yaml").read_text()
    assert not launch_again()


def test_command_for_a_declined_migration_is_refused_until_its_comment_is_deleted(launch_again, stackd, shop):
    shop.commit(BUILT)
    launch_again("--answer", "web.migrate=none")
    assert not launch_again("--answer", "web.migrate=none")
    refused = stackd("launch", "--yes", "--answer", "web.migrate=./upgrade")
    assert "delete the comment about web.migrate in compose.stackd.yaml" in refused.err
    lines = (shop.path / "compose.stackd.yaml").read_text().splitlines(keepends=True)
    shop.commit({"compose.stackd.yaml": "".join(line for line in lines if "web.migrate" not in line)})
    assert "web.migrate" in launch_again("--answer", "web.migrate=./upgrade")
