"""Tests of the handlers that add and change sources."""

from __future__ import annotations

from pathlib import Path

import msgspec
import pytest

from stackd.api.control.sources import (
    PUT_SOURCE,
    REMOVE_SOURCE,
    RESUME_SOURCE,
    SOURCES,
    SUSPEND_SOURCE,
    PutSourceRequest,
    RemoveSourceRequest,
    ResumeSourceRequest,
    SuspendSourceRequest,
)
from stackd.api.rpc.method import Caller
from stackd.base.errors import NotFound, StackdError
from stackd.base.levels import FEATURE_LEVEL
from stackd.base.records import encode
from stackd.base.time import SECOND
from stackd.engine.admit.inputs import RaiseLevel
from stackd.engine.state.sources.reasons import waiting_removals
from stackd.gitops.git.credentials import NO_CREDENTIALS, Credentials
from stackd.manager.core.source_secrets import unseal_credentials
from tests.support.builders.commits import Repository
from tests.support.builders.live_manager import ANN, LiveManager, play
from tests.support.pki.certificates import Authority
from tests.support.simulator.stacks import a_service, a_stack

OPS = PutSourceRequest(name="ops", new=True, git="https://git.test/ops.git", credentials=Credentials(token="t0k3n"))


async def upgraded(manager: LiveManager) -> None:
    await manager.submit(RaiseLevel(level=FEATURE_LEVEL))


def test_git_credentials_are_stored_encrypted_and_can_be_decrypted_with_the_cluster_key() -> None:
    async def story(manager: LiveManager) -> None:
        await upgraded(manager)
        shown = await manager.calls.call(PUT_SOURCE, OPS, ANN)
        assert shown.credentials == ("token",)
        source = manager.view.sources.get("ops")
        for written in (encode(source), msgspec.json.encode(shown), repr(source).encode(), repr(OPS).encode()):
            assert b"t0k3n" not in written
        assert unseal_credentials(source, manager.key).token == "t0k3n"

        renamed = msgspec.structs.replace(source, name="other")
        with pytest.raises(StackdError):
            unseal_credentials(renamed, manager.key)

    play(story)


def test_git_source_update_keeps_other_fields_and_never_reuses_credentials_for_a_new_host(tmp_path: Path) -> None:
    root = Authority(tmp_path).certificate.read_text()

    async def story(manager: LiveManager) -> None:
        await upgraded(manager)
        await manager.calls.call(PUT_SOURCE, OPS, ANN)
        shown = await manager.calls.call(PUT_SOURCE, PutSourceRequest(name="ops", ref="live", interval_ns=5 * SECOND), ANN)
        assert (shown.location, shown.ref, shown.interval_seconds) == ("https://git.test/ops.git", "live", 5)
        assert shown.credentials == ("token",)
        same_host = PutSourceRequest(name="ops", git="https://git.test/new.git")
        assert (await manager.calls.call(PUT_SOURCE, same_host, ANN)).credentials == ("token",)

        authority = Credentials(authority=root)
        shown = await manager.calls.call(PUT_SOURCE, PutSourceRequest(name="ops", credentials=authority), ANN)
        assert shown.credentials == ("token", "CA certificate"), "a part that isn't named stays"

        elsewhere = PutSourceRequest(name="ops", git="https://evil.test/ops.git")
        with pytest.raises(StackdError, match=r"is for https://git\.test") as refused:
            await manager.calls.call(PUT_SOURCE, elsewhere, ANN)
        assert refused.value.code == "source.credentials.elsewhere"
        without = msgspec.structs.replace(elsewhere, credentials=NO_CREDENTIALS)
        assert (await manager.calls.call(PUT_SOURCE, without, ANN)).credentials == ()

    play(story)


@pytest.mark.parametrize(
    ("request_", "code"),
    [
        (PutSourceRequest(name="../ops", new=True, git="https://git.test/x"), "source.name.bad"),
        (PutSourceRequest(name="ops", new=True), "source.git.needed"),
        (PutSourceRequest(name="ops", new=True, git="ext::sh"), "source.url.bad"),
        (PutSourceRequest(name="ops", new=True, git="https://git.test/x", ref="-x"), "source.ref.bad"),
        (PutSourceRequest(name="ops", new=True, git="https://git.test/x", path="../y"), "source.path.bad"),
        (PutSourceRequest(name="ops", new=True, git="https://git.test/x", interval_ns=1), "source.interval.bad"),
    ],
)
def test_invalid_git_source_is_refused_and_not_stored(request_: PutSourceRequest, code: str) -> None:
    async def story(manager: LiveManager) -> None:
        with pytest.raises(StackdError) as refused:
            await manager.calls.call(PUT_SOURCE, request_, ANN)
        assert refused.value.code == code
        assert not manager.view.sources

    play(story)


def test_renamed_repository_keeps_its_tasks_under_the_new_url() -> None:
    async def story(manager: LiveManager) -> None:
        repository = Repository(manager)
        await repository.follow()
        await repository.push("aaaa1111", shop="v1", blog="v1")
        tasks = set(manager.view.tasks)
        await manager.calls.call(PUT_SOURCE, PutSourceRequest(name="main", git="https://git.test/renamed.git"), ANN)
        await repository.poll()
        assert set(manager.view.tasks) == tasks
        source, status = manager.view.sources.get("main"), manager.view.source_statuses.get("main")
        assert (source.location, source.moved, waiting_removals(status)) == ("https://git.test/renamed.git", False, ())

    play(story)


def test_git_source_status_reflects_suspend_resume_and_remove() -> None:
    async def story(manager: LiveManager) -> None:
        await upgraded(manager)
        with pytest.raises(NotFound):
            await manager.calls.call(PUT_SOURCE, PutSourceRequest(name="ops", ref="x"), ANN)
        await manager.calls.call(PUT_SOURCE, OPS, ANN)
        await manager.deploy_from_source(a_stack("shop", a_service()), source="ops")
        shown = await manager.calls.call(SUSPEND_SOURCE, SuspendSourceRequest(name="ops", reason="why not"), ANN)
        assert (shown.standing, shown.suspended.reason, shown.suspended.until) == ("suspended", "why not", None)
        assert (await manager.calls.call(RESUME_SOURCE, ResumeSourceRequest(name="ops"), ANN)).suspended is None

        await manager.calls.call(REMOVE_SOURCE, RemoveSourceRequest(name="ops", with_stacks=True), ANN)
        assert (await manager.calls.call(SOURCES, SOURCES.request(), ANN)).items == ()
        await manager.until(lambda: not manager.view.services)

    play(story)


def test_another_host_may_change_only_the_builder_of_a_local_repository() -> None:
    async def story(manager: LiveManager) -> None:
        await manager.submit(RaiseLevel(level=FEATURE_LEVEL))
        put = manager.handlers[PUT_SOURCE]
        remote = Caller(principal=ANN.principal, address="192.0.2.2")
        await put(PutSourceRequest(name="ops", new=True, git="/srv/ops.git"), Caller(principal=ANN.principal))
        assert (await put(PutSourceRequest(name="ops", auto_builder=True), remote)).auto_builder
        for change in ({"git": "/srv/other.git"}, {"ref": "other"}):
            with pytest.raises(StackdError, match="local paths are not allowed"):
                await put(PutSourceRequest(name="ops", auto_builder=True, **change), remote)

    play(story)
