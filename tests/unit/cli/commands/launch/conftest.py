"""A checkout with a remote, and `stackd launch` for a server that has nothing yet."""

import click
import pytest

from stackd import __version__
from stackd.cli.commands.launch import surroundings, workflow
from stackd.cli.servers.server import STOPPED
from tests.support.builders.sources import write
from tests.support.stack_files.repositories import Layout
from tests.support.stack_files.untidy_shop import FILES, PRODUCTION

ADDRESS = "203.0.113.7"
ANSWERS = ("--domain", "shop.test", "--answer", "web.keep:/app=none", "--env-file", "../live.env")
NO_MIGRATION = ("before each release", "")
NO_BACKUP = ("Back up the data", "none")


class NewServer:
    """A host without a daemon or containers. Changing it fails the test."""

    destination = address = ADDRESS
    start_daemon = create_cluster = None
    has_jump_host = False

    def version(self):
        return __version__

    def check_way_to_manager(self):
        pass

    def node_state(self):
        return STOPPED, ""

    def lacks_buildx(self):
        return False

    def close(self):
        pass

    def run(self, *command):
        assert command[:2] in (("docker", "ps"), ("docker", "volume"))
        return ""


@pytest.fixture
def shop(tmp_path, monkeypatch):
    repository = Layout(FILES, ()).create(tmp_path / "shop")
    repository.git("init", "--bare", str(tmp_path / "shop.git"))
    repository.git("remote", "add", "origin", str(tmp_path / "shop.git"))
    repository.git("config", "user.name", "test")
    repository.git("config", "user.email", "test@example.org")
    write(tmp_path, {"live.env": PRODUCTION})
    monkeypatch.chdir(repository.path)
    return repository


@pytest.fixture
def launch(stackd, shop, tmp_path, monkeypatch):
    stackd.environment["HOME"] = str(tmp_path)
    monkeypatch.setattr(workflow, "Server", lambda *_: NewServer())
    monkeypatch.setattr(workflow, "prepare_first_server", lambda *_, **__: True)
    monkeypatch.setattr(workflow, "find_access", lambda _: None)
    monkeypatch.setattr(surroundings, "_is_open", lambda *_: False)
    monkeypatch.setattr(surroundings, "addresses_of", lambda host: [ADDRESS if host == "good.example.org" else host])

    def run(*arguments):
        before = shop.git("status", "--short", "--ignored")
        done = stackd("launch", "--server", ADDRESS, *arguments)
        assert shop.git("status", "--short", "--ignored") == before
        assert "live-key" not in done.out + done.err
        return done

    return run


@pytest.fixture
def converse(launch, monkeypatch):
    """Launch on a terminal, with a reply for each expected prompt in turn. The next prompt gets Ctrl-C."""

    def run(dialogue, *arguments):
        left = list(dialogue)

        def prompt(text, default=None, **_):
            if not left:
                raise click.Abort
            expected, reply = left.pop(0)
            assert expected in " ".join(text.split())
            return reply or default

        with monkeypatch.context() as patch:
            patch.setattr(workflow, "will_ask", lambda *_, **__: True)
            patch.setattr(click, "prompt", prompt)
            patch.setattr(click, "confirm", lambda *_, **__: False)
            done = launch(*arguments)
        assert not left, done.out + done.err
        return done

    return run
