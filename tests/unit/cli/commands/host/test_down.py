"""`stackd down` removes stacks only on the node that the user means."""

import io

import pytest

from stackd.api.control.service import DownRequest

ELSEWHERE = [
    {"STACKD_CONTEXT": "production"},
    {"STACKD_HOST": "tcp://manager.test"},
    {"STACKD_HOST": "unix:///nowhere/forwarded.sock"},
]


@pytest.mark.parametrize("options", [(), ("--yes",), ("--keep-tasks",)])
@pytest.mark.parametrize("environment", ELSEWHERE)
def test_down_is_refused_while_another_daemon_is_selected(stackd, environment, options):
    stackd.environment = environment
    ended = stackd("down", *options)
    assert (ended.code, stackd.control.hosts) == (64, [])
    assert next(iter(environment)) in ended.err


@pytest.mark.parametrize("environment", ELSEWHERE)
def test_explicit_data_directory_overrides_the_selection_and_needs_no_confirmation(stackd, environment):
    stackd.environment, stackd.interactive = environment, True
    assert stackd("down", "--data-dir", "/srv/node").code == 0
    assert stackd.control.hosts == ["unix:///srv/node/stackd.sock"]


def test_down_follows_a_link_to_the_socket_of_a_local_node(stackd, tmp_path):
    (tmp_path / "link").symlink_to(tmp_path / "data/stackd.sock")
    stackd.environment = {"STACKD_HOST": f"unix://{tmp_path}/link"}
    assert stackd("down").code == 0
    assert stackd.control.hosts == [f"unix://{tmp_path}/data/stackd.sock"]


@pytest.mark.parametrize(("answer", "code", "requests"), [("y", 0, [DownRequest(remove=True)]), ("n", 3, []), ("", 3, [])])
def test_down_on_a_terminal_removes_stacks_only_after_a_yes(stackd, monkeypatch, answer, code, requests):
    stackd.environment, stackd.interactive = {"STACKD_DATA_DIR": "/srv/node"}, True
    monkeypatch.setattr("sys.stdin", io.StringIO(f"{answer}\n"))
    ended = stackd("down")
    assert "/srv/node?" in ended.out
    assert (ended.code, stackd.control.requests) == (code, requests)


@pytest.mark.parametrize(("options", "environment"), [(("--yes",), {}), (("--keep-tasks",), {}), ((), {"CI": "true"})])
def test_down_asks_nothing_with_yes_or_keep_tasks_or_in_ci(stackd, options, environment):
    stackd.environment, stackd.interactive = {"STACKD_DATA_DIR": "/srv/node", **environment}, True
    assert stackd("down", *options).code == 0
    assert len(stackd.control.requests) == 1
