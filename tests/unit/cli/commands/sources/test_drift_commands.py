"""Commands say when they depart from the cluster file, and only a plain `sync` of its source undoes that."""

import pytest
from msgspec.structs import replace

from stackd.api import cluster
from stackd.api.cluster import REMOVE_USER, UserRequest
from stackd.api.control.cluster_file import DRIFT, PLAN_UNDO_DRIFT, UNDO_DRIFT, DriftView, UndoPlan
from stackd.api.control.methods import METHODS
from stackd.api.control.service import STATUS, SYNC
from stackd.api.rpc.method import Empty, methods_in
from stackd.api.transport.client import Client
from stackd.api.views import KNOW, EntryPlanView, ProblemView
from stackd.cli.core.drift import DECLARABLE, DriftReportingClient


def test_a_command_warns_only_of_the_differences_that_it_causes(monkeypatch, capsys):
    entries = {"settings.allow": "1", "users.ann": "1"}

    def call(_client, method, request):
        if method is DRIFT:
            return DriftView(source="cluster", entries=tuple(entries.items()), hint="commit it")
        entries[f"users.{request.name}"] = "2"
        return Empty()

    monkeypatch.setattr(Client, "call", call)
    object.__new__(DriftReportingClient).call(REMOVE_USER, UserRequest(name="ann"))
    assert capsys.readouterr().err == "warning: the cluster file now differs in users.ann\n  hint: commit it\n"
    assert {one.name for one in (*METHODS, *methods_in(vars(cluster)))} >= DECLARABLE


@pytest.mark.parametrize(
    ("arguments", "losses", "code", "undoes"),
    [
        ("cluster", (), 0, True),
        ("", (), 0, False),
        ("main", (), 0, False),
        ("cluster --approve-prune", (), 0, False),
        ("cluster", ("a loss",), 3, False),
        ("cluster --yes", ("a loss",), 0, True),
    ],
)
def test_sync_lists_what_it_undoes(stackd, arguments, losses, code, undoes):
    drift = ProblemView(level=KNOW, kind="drift", subject="users.ann", what="it differs", source="cluster")
    status, undone = replace(stackd.control.call(STATUS, Empty()), problems=(drift,)), []
    plan = UndoPlan(entries=(EntryPlanView(path="users.ann", action="create"),), losses=losses, digest="d")
    stackd.control.handlers |= {
        SYNC: lambda _: status,
        PLAN_UNDO_DRIFT: lambda _: plan,
        UNDO_DRIFT: lambda request: undone.append(request.plan) or Empty(),
    }
    done = stackd("sync", *arguments.split())
    assert (done.code, undone) == (code, ["d"] * undoes)
    assert ("+ create users.ann" in done.err) == bool(undoes or losses)
