"""Tests of the source given to `stackd up`, source origins, and deployment of source snapshots."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any

import pytest

from stackd.api.control.sources import MAIN
from stackd.base.errors import Retry, StackdError
from stackd.base.ids import NodeId
from stackd.base.levels import FEATURE_LEVEL
from stackd.base.time import SECOND, Duration
from stackd.daemon.clock import SystemClock
from stackd.daemon.options import UpOptions
from stackd.daemon.roles.initial_source import InitialSourceRegistration, source_from_options
from stackd.daemon.roles.sources import HostLabelledOrigin, SourceController, open_repository
from stackd.engine.admit.inputs import PutSource, RaiseLevel, UpdateCluster
from stackd.engine.state.model import Source
from stackd.engine.state.values import SYSTEM, SourceKind
from stackd.gitops.snapshot import SourceSnapshot
from stackd.manager.sources.watching.controller import active_sources
from stackd.security.keys import KEY_BYTES, RootKey
from tests.support.builders.live_manager import LiveManager, play
from tests.support.builders.sources import Repository, a_stack_file

ME = NodeId("me")


def options(tmp_path: Path, **fields: Any) -> UpOptions:
    return UpOptions(data_dir=tmp_path / "data", **fields)


def git(location: str) -> Source:
    return Source(name=MAIN, kind=SourceKind.GIT, location=location, ref="main")


def test_stackd_up_without_a_directory_or_git_url_configures_nothing_to_deploy_from(tmp_path: Path) -> None:
    assert source_from_options(options(tmp_path), ME) is None


def test_directory_to_deploy_from_is_stored_with_its_absolute_path(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    source = source_from_options(options(tmp_path, source_dir=Path("stacks")), ME)
    assert source == Source(name=MAIN, kind=SourceKind.DIRECTORY, location=str(tmp_path / "stacks"), node=ME)


@pytest.mark.parametrize("url", ["https://git.test/ops.git", "ssh://git@git.test/ops.git", "git@git.test:ops.git"])
def test_git_source_is_stored_with_its_url(tmp_path: Path, url: str) -> None:
    interval = Duration(5 * SECOND)
    source = source_from_options(options(tmp_path, git=url, ref="live", path="stacks", interval_ns=interval), ME)
    assert source == Source(name=MAIN, kind=SourceKind.GIT, location=url, ref="live", path="stacks", interval_ns=interval)


def test_local_git_source_is_stored_with_its_absolute_path(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    source = source_from_options(options(tmp_path, git="./ops"), ME)
    assert source is not None
    assert source.location == str(tmp_path / "ops")


@pytest.mark.parametrize("fields", [{"git": "ext::sh -c id"}, {"git": "-x"}])
def test_stackd_up_rejects_an_unsafe_git_url(tmp_path: Path, fields: dict[str, str]) -> None:
    with pytest.raises(StackdError):
        source_from_options(options(tmp_path, **fields), ME)


def test_git_source_given_on_the_command_line_replaces_the_stored_one_only_once(tmp_path: Path) -> None:
    async def story(manager: LiveManager) -> None:
        await manager.submit(PutSource(source=git("https://git.test/old"), principal=SYSTEM))
        naming = InitialSourceRegistration(source_from_options(options(tmp_path, git="https://git.test/new"), ME))
        await naming.record(manager.writer)
        assert [source.location for source in manager.view.sources.values()] == ["https://git.test/new"]
        await manager.submit(PutSource(source=git("https://git.test/newer"), principal=SYSTEM))
        await naming.record(manager.writer)  # elected again, perhaps weeks later
        assert [source.location for source in manager.view.sources.values()] == ["https://git.test/newer"]

    play(story)


def test_directory_of_another_node_is_never_read_from_the_same_path_here(tmp_path: Path) -> None:
    async def story(manager: LiveManager) -> None:
        other = Source(name=MAIN, kind=SourceKind.DIRECTORY, location=str(tmp_path), node=NodeId("another"))
        controller = SourceController(options(tmp_path), ME, manager.key, SystemClock())
        controller.attach(manager.writer)
        watcher = controller.create_watcher(other)
        with pytest.raises(StackdError) as refused:
            await watcher.sync_now()
        assert refused.value.code == "source.directory.unavailable"

    play(story)


@pytest.mark.needs("git")
@pytest.mark.parametrize(
    ("allow", "shown", "warned"), [((), "", False), (("env:TOKEN",), "t0k3n", False), (("host",), "t0k3n", True)]
)
def test_git_source_reads_only_the_allowed_environment_variables(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, allow: tuple[str, ...], shown: str, warned: bool
) -> None:
    monkeypatch.setenv("TOKEN", "t0k3n")
    repository = Repository(tmp_path / "infra")
    repository.commit({"shop.yaml": a_stack_file(extra="    hostname: x${TOKEN:-}\n")})

    async def story(manager: LiveManager) -> Source:
        await manager.submit(RaiseLevel(level=FEATURE_LEVEL))
        await manager.submit(UpdateCluster(principal=SYSTEM, disallow=("host",), allow=allow))
        await manager.submit(PutSource(source=git(str(repository.path)), principal=SYSTEM))
        (source,) = active_sources(manager.view)
        return source

    origin = open_repository(play(story), options(tmp_path), RootKey(bytes(KEY_BYTES)))
    snapshot = asyncio.run(origin.snapshot())
    (service,) = snapshot.stacks[0].spec.services
    assert service.task.container.hostname == f"x{shown}"
    assert any(one.code == "source.variable.unnamed" for one in snapshot.warnings) is warned


class Unreachable:
    """A source origin whose fetch always fails."""

    async def snapshot(self) -> SourceSnapshot:
        raise StackdError("source.git.failed", "git fetch: permission denied", hint="add the key", retry=Retry.LATER)

    async def changed(self) -> None:
        pass

    async def close(self) -> None:
        pass


@pytest.mark.parametrize(("place", "prefix"), [("box2", "on box2: "), ("", "")])
def test_git_sync_error_names_the_host_when_there_are_several_managers(place: str, prefix: str) -> None:
    with pytest.raises(StackdError) as caught:
        asyncio.run(HostLabelledOrigin(lambda: place, Unreachable()).snapshot())
    error = caught.value
    assert (error.message, error.hint, error.retry) == (f"{prefix}git fetch: permission denied", "add the key", Retry.LATER)
