"""A first launch tells a Docker without volumes from one that can't be asked."""

from types import SimpleNamespace

import pytest

from stackd.base.errors import StackdError
from stackd.cli.commands.launch import first_launch
from stackd.cli.commands.launch.target import ClusterFacts, Target

DENIED = "echo 'permission denied' >&2; exit 1"


def volumes_of(target, is_local=False):
    first = first_launch.describe_first_launch(SimpleNamespace(target=target, invocation=SimpleNamespace(is_local=is_local)))
    return set(first.volumes), first.why_unlisted


@pytest.mark.parametrize(
    ("executor", "is_local", "client", "expected"),
    [
        ("docker", True, "echo shop_files", ({"shop_files"}, "")),
        ("docker", True, DENIED, (set(), "permission denied")),
        ("docker", True, None, (set(), "cannot run docker: No such file or directory")),
        ("docker", False, "echo of_the_laptop", (set(), "that needs --server")),
        ("process", True, None, (set(), "")),
        ("process", False, None, (set(), "")),
    ],
)
def test_volumes_of_a_context_are_unknown_only_if_a_node_has_docker(
    tmp_path, monkeypatch, executor, is_local, client, expected
):
    monkeypatch.setenv("PATH", str(tmp_path))
    if client:
        (tmp_path / "docker").write_text(f"#!/bin/sh\n{client}\n")
        (tmp_path / "docker").chmod(0o755)
    target = Target(None, None)
    target.facts = ClusterFacts(id="cluster", nodes=[SimpleNamespace(executors=(executor,))])
    assert volumes_of(target, is_local) == expected


def _fail(*_):
    raise StackdError("launch.server", "docker is down")


@pytest.mark.parametrize(
    ("has_docker", "run", "expected"),
    [
        (True, lambda *_: "shop_files\n", ({"shop_files"}, "")),
        (True, _fail, (set(), "docker is down")),
        (False, _fail, (set(), "")),
    ],
)
def test_dry_run_sees_the_volumes_of_a_server_without_stackd(monkeypatch, has_docker, run, expected):
    monkeypatch.setattr(first_launch, "survey", lambda _: SimpleNamespace(has_docker=has_docker))
    assert volumes_of(Target(None, SimpleNamespace(run=run))) == expected
