"""Commands read the shared variables of the `.stackd.yaml` above their files, as a source does."""

import pytest

from stackd.cli.stack_files import check_stacks
from stackd.cli.stack_selection import StackSelection
from tests.support.builders.planned_source import app
from tests.support.builders.sources import write
from tests.support.builders.variables import encrypted, started

FILES = {
    ".stackd.yaml": "variables: [common.env, secrets.env.enc]",
    "common.env": "DOMAIN=a.test",
    "secrets.env.enc": encrypted("TOKEN=secret").decode(),
    "apps/shop/compose.yaml": app(more="environment: [DOMAIN, 'KEY=${TOKEN}']"),
}


@pytest.fixture
def load(tmp_path, monkeypatch):
    write(tmp_path, FILES)

    def load(folder, path, **shell):
        monkeypatch.chdir(tmp_path / folder)
        return check_stacks(StackSelection(paths=(path,)), shell)

    return load


@pytest.mark.parametrize(("folder", "path"), [("", "."), ("", "apps"), ("apps/shop", "."), ("apps", "shop/compose.yaml")])
def test_the_values_and_their_secrets_do_not_depend_on_the_working_directory(load, folder, path):
    (stack,) = load(folder, path).stacks
    assert started(stack.spec).env == ("DOMAIN=a.test", "KEY=secret")
    assert stack.spec.services == load("", ".").stacks[0].spec.services


def test_the_shell_wins_and_the_file_is_then_not_named(load):
    key = "services.web.environment.DOMAIN"
    assert load("apps", ".").stacks[0].loaded.sources.shared_files(key) == ("../common.env",)
    (stack,) = load("apps", ".", DOMAIN="b.test").stacks
    assert (started(stack.spec).env[0], stack.loaded.sources.shared_files(key)) == ("DOMAIN=b.test", ())


def test_a_mistake_in_the_list_is_an_error(load, tmp_path):
    write(tmp_path, {".stackd.yaml": "variables: [../common.env]"})
    assert [error.position.file for error in load("", "apps").errors] == [".stackd.yaml"]
