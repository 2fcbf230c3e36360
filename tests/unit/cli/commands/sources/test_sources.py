"""Tests of `stackd source`, `stackd approve` and `stackd sync --wait`."""

from __future__ import annotations

import io
from pathlib import Path

import msgspec
import pytest

from stackd.api.control.service import SYNC, ListRequest, SyncRequest
from stackd.api.control.sources import (
    APPROVE_SOURCE,
    PUT_SOURCE,
    RESUME_SOURCE,
    SEND_TEST_NOTIFICATION,
    SOURCES,
    SUSPEND_SOURCE,
    ApproveSourceRequest,
    NotificationResultView,
    NotificationTestView,
    PutSourceRequest,
    RemoveSourceRequest,
    SourcesView,
    SuspendSourceRequest,
)
from stackd.api.node import InitRequest
from stackd.api.views import HoldView, SuspensionView, WaitView
from stackd.base.errors import StackdError
from stackd.base.time import HOUR
from stackd.gitops.git.credentials import NO_CREDENTIALS, Credentials
from stackd.manager.views.sources.problems import source_problems
from tests.support.fakes.cli_runner import CliRunner
from tests.support.fakes.control_service import a_local_node, a_service, a_source, a_status

SUSPENDED = SuspensionView(
    reason="moving", principal="local-user:ann", at="2026-05-01T11:55:00.000Z", until="2026-05-01T14:00:00.000Z"
)


def with_sources(stackd: CliRunner, *sources: object) -> None:
    stackd.control.handlers |= {
        SOURCES: lambda _: SourcesView(items=sources),
        PUT_SOURCE: lambda _: sources[0],
        SUSPEND_SOURCE: lambda _: sources[0],
        RESUME_SOURCE: lambda _: sources[0],
    }


def test_source_ls_and_inspect_show_location_and_state(stackd: CliRunner) -> None:
    with_sources(stackd, a_source(), a_source(name="site", path="", ref="", standing="suspended", suspended=SUSPENDED))
    assert stackd("source", "ls").out == (
        "NAME   KIND   LOCATION                                      REVISION       STATE       LAST LOOK\n"
        "main   git    https://git.example.org/ops.git@main:stacks   8c0d2e1f9a7b   converged   10 seconds ago\n"
        "site   git    https://git.example.org/ops.git               8c0d2e1f9a7b   suspended   10 seconds ago\n"
    )
    assert stackd("source", "ls", "-o", "name").out == "main\nsite\n"
    page = stackd("source", "inspect", "site").out
    assert "Suspended:     5 minutes ago by local-user:ann, until 2026-05-01T14:00:00.000Z: moving\n" in page
    assert stackd("source", "inspect", "nothing").code == 1


def test_source_add_reads_credentials_from_files_and_syncs(stackd: CliRunner, tmp_path: Path) -> None:
    with_sources(stackd, a_source(credentials=("token",)))
    (tmp_path / "token").write_text("t0k3n\n")
    url = "https://git.example.org/ops.git"
    done = stackd("source", "add", "main", "--git", url, "--path", "stacks", "--token-file", str(tmp_path / "token"))
    assert done.code == 0, done.err
    wanted = PutSourceRequest(name="main", new=True, git=url, path="stacks", credentials=Credentials(token="t0k3n"))
    assert stackd.control.requests[:2] == [wanted, SyncRequest(source="main")]
    assert "Credentials:   token\n" in done.out
    assert "t0k3n" not in done.out + done.err


def test_source_add_fails_if_the_first_sync_fails_but_keeps_the_source(stackd: CliRunner) -> None:
    def fail(_: object) -> None:
        raise StackdError("source.git.failed", "permission denied")

    with_sources(stackd, a_source())
    stackd.control.handlers[SYNC] = fail
    done = stackd("source", "add", "main", "--git", "https://git.example.org/ops.git")
    assert done.code == 1
    assert "source main was saved, but cannot be deployed yet: permission denied" in done.err
    assert stackd("source", "add", "main", "--git", "https://git.example.org/ops.git", "--detach").code == 0


def test_source_update_suspend_and_rm_send_the_given_options(stackd: CliRunner) -> None:
    with_sources(stackd, a_source())
    assert stackd("source", "update", "main", "--no-credentials", "--ref", "live", "--detach").code == 0
    assert stackd("source", "suspend", "main", "--until", "2h", "--reason", "moving").code == 0
    assert stackd("source", "rm", "main", "--with-stacks").code == 0
    assert stackd.control.requests == [
        PutSourceRequest(name="main", ref="live", credentials=NO_CREDENTIALS),
        SuspendSourceRequest(name="main", reason="moving", span_ns=2 * HOUR),
        RemoveSourceRequest(name="main", with_stacks=True),
    ]


def test_source_update_sets_and_resets_allowed_host_paths(stackd: CliRunner) -> None:
    with_sources(stackd, a_source())
    assert stackd("source", "update", "main", "--allow", "/srv/", "--allow", "env:TAG", "--detach").code == 0
    assert stackd("source", "update", "main", "--no-allow", "--detach").code == 0
    assert stackd("source", "update", "main", "--no-allow", "--allow", "/srv").code == 64
    assert stackd("source", "update", "main", "--allow", "srv").code == 64
    assert stackd.control.requests == [
        PutSourceRequest(name="main", allowed=("/srv", "env:TAG")),
        PutSourceRequest(name="main", default_allowed=True),
    ]


def test_source_commands_reject_missing_or_conflicting_options(stackd: CliRunner) -> None:
    with_sources(stackd, a_source())
    for arguments in (
        ("source", "update", "main"),
        ("source", "suspend", "main", "--until", "2020-01-01"),
        ("sync", "--adopt"),
        ("cluster", "init", "--ref", "main"),
    ):
        assert stackd(*arguments).code == 64, arguments
    assert stackd.control.requests == []


def test_cluster_init_with_git_is_refused_if_a_gitops_source_named_main_already_exists(stackd: CliRunner) -> None:
    with_sources(stackd, a_source())
    stackd.control.local_node = a_local_node("alone")
    done = stackd("cluster", "init", "--git", "https://git.example.org/other.git")
    assert done.code == 3
    assert "`stackd source update main --git URL`" in done.err
    assert not [one for one in stackd.control.requests if isinstance(one, InitRequest | PutSourceRequest)]


def test_cluster_init_with_git_adds_the_repository_as_the_source_named_main(stackd: CliRunner) -> None:
    with_sources(stackd, a_source())
    assert stackd("cluster", "init", "--git", "ext::sh").code != 0
    assert stackd.control.requests == [], "an invalid repository must not create a cluster"
    done = stackd("cluster", "init", "--git", "https://git.example.org/ops.git", "--path", "stacks")
    assert done.code == 0, done.err
    asked = [one for one in stackd.control.requests if isinstance(one, PutSourceRequest)]
    assert asked == [PutSourceRequest(name="main", new=True, git="https://git.example.org/ops.git", path="stacks")]
    assert "Added https://git.example.org/ops.git as the source main" in done.out
    assert msgspec.json.decode(stackd("source", "inspect", "main", "-o", "json").out)["items"][0]["name"] == "main"


@pytest.mark.parametrize(
    ("code", "exit_code", "said"),
    [("source.git.failed", 1, "--token-file"), ("source.ref.missing", 0, "warning"), ("spec.key.unknown", 0, "")],
)
def test_cluster_init_fails_only_if_its_source_cannot_be_read(stackd: CliRunner, code: str, exit_code: int, said: str) -> None:
    with_sources(stackd, a_source(error_code=code, error="could not read Username"))
    done = stackd("cluster", "init", "--git", "https://git.example.org/ops.git")
    assert done.code == exit_code
    assert said in done.err


def test_sync_with_wait_waits_for_the_services_deployed_from_git_and_reports_failures(stackd: CliRunner) -> None:
    running, other = a_service(spec_version=7), a_service("blog_web", stack="blog", converged=False)
    stackd.control.service_list = (running, other)
    stackd.control.pushed = [(msgspec.structs.replace(running, converged=False),), (running,)]
    done = stackd("sync", "main", "--wait")
    assert done.code == 0, done.err
    asked = [one for one in stackd.control.requests if isinstance(one, ListRequest) and one.names]
    assert [request.names for request in asked] == [("shop_web",)], "services of others aren't waited for"

    stackd.control.state = a_status(sources=(a_source(state="rolled_back"),))
    stackd.control.pushed = [(running,)]
    done = stackd("sync", "main", "--wait")
    assert done.code == 6
    assert "source main: 8c0d2e1f9a7b: rolled back" in done.err

    wait = WaitView(stack="blog", reason="window", since=None, until=None)
    stackd.control.state = a_status(sources=(a_source(waits=(wait,)),))
    stackd.control.pushed = [(running,)]
    done = stackd("sync", "main", "--wait")
    assert (done.code, "source main: blog is waiting to be deployed" in done.err) == (3, True)


def test_sync_with_wait_succeeds_when_its_own_commit_removes_a_service(stackd: CliRunner) -> None:
    renamed, leaving = a_service(spec_version=7), a_service("shop_old", removing=True, converged=False)
    stackd.control.service_list = (renamed, leaving)
    stackd.control.pushed = [(renamed, leaving), (renamed,)]
    done = stackd("sync", "main", "--wait")
    assert done.code == 0, done.err


@pytest.mark.parametrize(("state", "code"), [("converged", 0), ("failed", 5), ("rolled_back", 6), ("superseded", 7)])
def test_sync_with_wait_exits_with_the_recorded_result_of_the_commit(stackd: CliRunner, state: str, code: int) -> None:
    stackd.control.state = a_status(sources=(a_source(state=state),))
    stackd.control.service_list, stackd.control.pushed = (a_service(),), [(a_service(),)]
    assert stackd("sync", "main", "--wait").code == code


def test_approve_shows_the_commit_and_asks_for_confirmation_on_a_terminal(
    stackd: CliRunner, monkeypatch: pytest.MonkeyPatch
) -> None:
    with_sources(stackd, a_source(awaits="3f2a91c0aa7b4c5d"))
    stackd.control.handlers[APPROVE_SOURCE] = lambda _: a_source()
    stackd.interactive = True
    monkeypatch.setattr("sys.stdin", io.StringIO("n\n"))
    declined = stackd("approve", "--detach")
    assert (declined.code, "3f2a91c0aa7b4c5d" in declined.err) == (3, True)
    assert not [one for one in stackd.control.requests if isinstance(one, ApproveSourceRequest)]
    assert stackd("approve", "--detach", "--yes").code == 0


def test_approve_command_sends_the_hash_of_the_commit_that_awaits_approval(stackd: CliRunner) -> None:
    with_sources(stackd, a_source(awaits="3f2a91c0aa7b4c5d", standing="awaiting-approval"), a_source(name="other"))
    stackd.control.handlers[APPROVE_SOURCE] = lambda _: a_source()
    assert stackd("approve", "main", "8c0d").code == 3
    assert stackd("approve", "other").code == 1
    done = stackd("approve", "--detach")
    assert done.code == 0, done.err
    assert "Approved: 3f2a91c0aa7b of main." in done.err
    assert stackd.control.requests[-3:-1] == [
        ApproveSourceRequest(name="main", commit="3f2a91c0aa7b4c5d"),
        SyncRequest(source="main", only_news=True),
    ]


def test_git_source_inspect_shows_why_and_since_when_stacks_are_waiting_to_be_deployed(stackd: CliRunner) -> None:
    waits = (
        WaitView(stack="shop", reason="approval", since="2026-01-01T00:00:00.000Z", until=None),
        WaitView(stack="blog", reason="window", since="2026-01-01T00:00:00.000Z", until="2026-01-01T22:00:00.000Z"),
    )
    with_sources(stackd, a_source(awaits="3f2a91c0aa7b4c5d", standing="awaiting-approval", waits=waits))
    page = stackd("source", "inspect", "main").out
    assert "shop for `stackd approve main` (since " in page
    assert "blog for its deployment window at 2026-01-01T22:00:00.000Z (since " in page


@pytest.mark.parametrize(
    ("standing", "fields", "reason", "command"),
    [
        ("awaiting-approval", {"awaits": "3f2a91c0"}, "approval", "approve main"),
        ("held-back", {"held_prune": ("blog",)}, "approval", "sync main --approve-prune"),
        ("held", {"hold": HoldView(commit="bad", principal="local-user:a", at=None)}, "a new commit", "sync main --retry"),
        ("held", {"hold": HoldView(commit="bad", principal="system:stackd", at=None)}, "a new commit", "sync main --retry"),
        (
            "waiting",
            {"waits": (WaitView(stack="blog", reason="window", since=None, until=None),)},
            "a window",
            "approve main --now --stack blog",
        ),
    ],
)
def test_waiting_source_shows_its_reason_and_command_and_keeps_its_json_value(stackd, standing, fields, reason, command):
    with_sources(stackd, source := a_source(standing=standing, **fields))
    stackd.control.state = a_status(sources=(source,))
    for page in (stackd("status").out, stackd("source", "inspect", "main").out):
        assert f"  waiting for {reason}" in page
    assert f"`stackd {command}`" in stackd("source", "inspect", "main").out
    assert any(f"`stackd {command}`" in remedy for problem in source_problems(source) for remedy in problem.remedies)
    assert msgspec.json.decode(stackd("source", "ls", "-o", "json").out)["items"][0]["standing"] == standing


def test_approve_deploys_outside_the_allowed_hours_only_with_the_now_flag(stackd: CliRunner) -> None:
    wait = WaitView(stack="blog", reason="window", since=None, until=None)
    with_sources(stackd, a_source(standing="waiting", waits=(wait,), seen="3f2a91c0aa7b4c5d"))
    stackd.control.handlers[APPROVE_SOURCE] = lambda _: a_source()
    refused = stackd("approve")
    assert (refused.code, "use --now to deploy" in refused.err) == (1, True)
    assert stackd("approve", "--now", "--detach").code == 0
    assert ApproveSourceRequest(name="main", commit="3f2a91c0aa7b4c5d", at_once=True) in stackd.control.requests


def test_git_source_update_reads_trusted_signing_keys_from_a_file_and_rejects_an_empty_one(
    stackd: CliRunner, tmp_path: Path
) -> None:
    with_sources(stackd, a_source())
    stackd.control.handlers[PUT_SOURCE] = lambda _: a_source(needs_signature=True)
    signers = tmp_path / "signers"
    signers.write_text("\n")
    assert stackd("source", "update", "main", "--signers", str(signers)).code == 64
    signers.write_text("ann@example.org ssh-ed25519 AAAAC3Nza\n")
    assert "Signatures:    required" in stackd("source", "update", "main", "--detach", "--signers", str(signers)).out
    assert PutSourceRequest(name="main", signers=signers.read_text()) in stackd.control.requests
    assert stackd("source", "update", "main", "--detach", "--no-signers").code == 0
    assert PutSourceRequest(name="main", signers="") in stackd.control.requests


def test_git_source_setting_to_revert_failed_deployments_can_be_set_and_is_shown(stackd: CliRunner) -> None:
    with_sources(stackd, a_source(reverts=True))
    assert "revert to the last converged commit" in stackd("source", "inspect", "main").out
    stackd("source", "update", "main", "--on-failure", "revert", "--detach")
    assert stackd.control.requests[-1] == PutSourceRequest(name="main", reverts=True)


def test_sending_test_notifications_for_a_git_source_exits_with_1_if_one_fails(stackd: CliRunner) -> None:
    broken = NotificationResultView(name="pager", error='there is no secret "pager"', error_code="news.secret", hint="make one")
    stackd.control.handlers[SEND_TEST_NOTIFICATION] = lambda _: NotificationTestView(
        items=(NotificationResultView(name="chat"), broken)
    )
    ended = stackd("source", "notify", "main")
    assert ended.code == 1
    assert ended.out == 'TARGET   RESULT\nchat     sent\npager    there is no secret "pager" (make one)\n'


def test_source_update_with_no_after_also_clears_the_waiting_time(stackd: CliRunner) -> None:
    with_sources(stackd, a_source())
    stackd.control.handlers[PUT_SOURCE] = lambda _: a_source()
    assert stackd("source", "update", "main", "--detach", "--no-after").code == 0
    assert PutSourceRequest(name="main", after="", after_time_ns=0) in stackd.control.requests
