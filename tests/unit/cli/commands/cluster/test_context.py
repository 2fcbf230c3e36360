"""Tests of saved contexts, and of their precedence."""

import json

import pytest

from stackd.api.transport.contexts import Context, encode_context, encode_token
from stackd.api.transport.destination import choose_destination

ANN = Context(name="ann", role="admin", managers=("127.0.0.1:2377",), certificate="C", key="PRIVATE", roots="R")


@pytest.fixture(params=[encode_context, encode_token])
def prod(stackd, tmp_path, request):
    stackd.environment = {"HOME": str(tmp_path), "XDG_DATA_HOME": str(tmp_path)}
    (tmp_path / "ann").write_text(request.param(ANN))
    assert stackd("context", "add", "prod", str(tmp_path / "ann")).code == 0
    assert stackd("context", "use", "prod").code == 0
    return tmp_path / ".config/stackd/contexts/prod.json"


def test_a_context_is_stored_privately_listed_and_removed(stackd, prod):
    assert prod.stat().st_mode & 0o777 == 0o600
    listed = stackd("context", "ls", "--json").out
    assert [(one["name"], one["current"]) for one in json.loads(listed)["items"]] == [("prod", True)]
    assert "PRIVATE" not in listed
    assert stackd("context", "add", "prod", str(prod)).code == 3
    assert stackd("context", "add", "../x", str(prod)).code == 64
    assert stackd("context", "use", "missing").code == stackd("context", "rm", "prod", "missing").code == 1
    assert "local daemon" in stackd("context", "rm", "prod").err
    assert choose_destination(stackd.environment).is_local


def test_options_and_variables_win_over_the_saved_context(stackd, prod):
    assert choose_destination(stackd.environment).context == "prod"
    assert choose_destination(stackd.environment | {"STACKD_CONTEXT": "other"}).context == "other"
    for variable in ({"STACKD_HOST": "unix:///a/stackd.sock"}, {"STACKD_DATA_DIR": "/a"}):
        assert choose_destination(stackd.environment | variable)[:2] == ("unix:///a/stackd.sock", "")
    assert stackd("ps", "--data-dir", "/b").code == stackd("ps", "--host", "unix:///c").code == 0
    assert list(stackd.control.hosts) == ["unix:///b/stackd.sock", "unix:///c"]


def test_local_commands_that_destroy_refuse_a_saved_context(stackd, prod, monkeypatch, tmp_path):
    monkeypatch.setattr("stackd.api.transport.paths.SYSTEM_DATA_DIR", tmp_path / "node")
    for command in ("down --yes", "image prune", "cluster leave", "cluster force-new --yes"):
        ended = stackd(*command.split())
        assert (ended.code, stackd.control.calls) == (64, [])
        assert "`stackd context use` selects" in ended.err


def test_an_empty_context_selects_no_other_cluster(stackd):
    assert (stackd("ps", "--context", "").code, stackd("--context=", "ps").code, stackd.control.calls) == (64, 64, [])


@pytest.mark.parametrize("content", [b'{"a":' + b"[" * 200_000, b'{"name": "\xff"}'], ids=["nested", "binary"])
def test_a_file_that_cannot_be_decoded_is_no_context(stackd, prod, tmp_path, content):
    (file := tmp_path / "other.json").write_bytes(content)
    for command in (("context", "add", "other"), ("ps", "--context")):
        assert "is not a valid context" in stackd(*command, str(file)).err
