"""Tests of the options of `stackd sync`."""

from __future__ import annotations

import pytest

from stackd.api.control.commits import (
    COMMIT_RESULT,
    SYNC_STACKS,
    CommitResultView,
    CommitState,
    RereadRequest,
    SyncStacksRequest,
)
from stackd.api.control.service import SyncRequest
from stackd.api.rpc.method import Empty
from tests.support.fakes.control_service import a_source, a_status, an_ending


@pytest.mark.parametrize("line", ["main --stack shop", "main --wait --stack shop --adopt"])
def test_misused_stack_option_changes_nothing(stackd, line):
    assert (stackd("sync", *line.split()).code, stackd.control.requests) == (64, [])


def test_open_pull_request_does_not_make_the_only_source_ambiguous(stackd):
    stackd.control.state = a_status(sources=(a_source(), a_source(name="main-pr-7", preview_of="main")))
    result = CommitResultView(
        commit="abcdef0", state=CommitState.CONVERGED, message="", stacks=("shop",), ending=an_ending("converged")
    )
    stackd.control.handlers |= {COMMIT_RESULT: lambda _: result, SYNC_STACKS: lambda _: Empty()}
    assert stackd("sync", "--wait", "--commit", "abcdef0").code == 0
    assert SyncRequest(source="main", only_news=True, only_sources=True) in stackd.control.requests


def test_sync_of_a_commit_repairs_only_the_stacks_that_it_changed(stackd):
    result = CommitResultView(
        commit="abcdef0", state=CommitState.CONVERGED, message="", stacks=("blog",), ending=an_ending("converged")
    )
    stackd.control.handlers |= {COMMIT_RESULT: lambda _: result, SYNC_STACKS: lambda _: Empty()}
    assert stackd("sync", "main", "--wait", "--commit", "abcdef0").code == 0
    assert [one for one in stackd.control.requests if isinstance(one, SyncRequest | SyncStacksRequest)] == [
        SyncRequest(source="main", only_news=True, only_sources=True),
        SyncStacksRequest(source="main", stacks=("blog",)),
    ]


def test_reread_names_its_stacks_and_variables_and_undoes_no_change_by_hand(stackd):
    stackd.control.state = a_status(sources=(a_source(),))
    assert stackd("sync", "--reread", "--stack", "shop", "--accept-variable", "PASSWORD").code == 0
    sent = [one for one in stackd.control.requests if isinstance(one, SyncRequest | RereadRequest)]
    assert sent == [RereadRequest(source="main", stacks=("shop",), variables=("PASSWORD",))]
    assert stackd("sync", "main", "--accept-variable", "PASSWORD").code == 64
