"""What `launch` settles before its first question: the server's state, and which Compose file is meant."""

import pytest

from stackd.base.errors import StackdError
from stackd.cli.commands.launch import surroundings, workflow
from tests.support.builders.sources import write
from tests.unit.cli.commands.launch.conftest import NewServer


@pytest.fixture
def said(launch, monkeypatch):
    def ask(_):
        raise StackdError("cli.declined", "first question")

    def run(*arguments):
        done = launch("--yes", *arguments)
        return " ".join((done.out + done.err).split())

    monkeypatch.setattr(workflow, "find_access", ask)
    return run


def test_missing_docker_stops(said, monkeypatch):
    def fail(*_):
        raise StackdError("launch.server", "cannot run docker")

    monkeypatch.setattr(NewServer, "run", fail)
    assert "cannot run docker" in said()


def test_missing_buildx_stops_only_an_application_that_builds(said, shop, monkeypatch):
    monkeypatch.setattr(NewServer, "lacks_buildx", lambda _: True)
    assert "settled: buildx" in said()
    write(shop.path, {"compose.yaml": "services: {web: {image: web:1}}"})
    shop.git("commit", "-am", "Use an image")
    assert "first question" in said()


def test_busy_port_stops_only_an_application_with_a_host_name(said, monkeypatch):
    monkeypatch.setattr(surroundings, "_is_open", lambda _, port: port == 80)
    assert "settled: port:80" in said("--domain", "shop.test")
    text = said()
    assert "listens on port 80" in text
    assert "first question" in text


def test_ports_and_the_repository_are_checked_before_an_installation(said, monkeypatch):
    def prepare(*_, check_first, **__):
        check_first()
        raise AssertionError("the server would be changed")

    monkeypatch.setattr(workflow, "prepare_first_server", prepare)
    assert "first question" in said()
    monkeypatch.setattr(surroundings, "_is_open", lambda _, port: port == 80)
    assert "settled: port:80" in said("--domain", "shop.test")


def test_a_busy_port_is_named_once(said, monkeypatch):
    monkeypatch.setattr(workflow, "prepare_first_server", lambda *_, check_first, **__: check_first() or True)
    monkeypatch.setattr(workflow, "find_access", lambda _: None)
    monkeypatch.setattr(surroundings, "_is_open", lambda _, port: port == 80)
    assert said().count("listens on port 80") == 1


@pytest.mark.parametrize(
    ("folder", "file"), [("bot", "bot/compose.yaml"), ("bot/src", "bot/compose.yaml"), ("notes", "compose.yaml")]
)
def test_nearest_compose_file_is_launched_alone(launch, shop, monkeypatch, folder, file):
    compose = "services: {worker: {image: worker:1}}"
    write(shop.path, {"compose.yaml": compose, "bot/compose.yaml": compose, "bot/src/main.py": "", "notes/plan": ""})
    shop.git("add", ".")
    shop.git("commit", "-m", "Add a second application")
    monkeypatch.chdir(shop.path / folder)
    done = launch("--dry-run")
    assert done.code == 0, done.err
    assert f"Found {file} " in done.out
    assert "also deploy" not in done.out
