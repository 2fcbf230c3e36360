"""Tests of staging: secrets are sealed, entries stay within the size limit, and content is not staged twice."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

import msgspec
import pytest

from stackd.base.errors import Refused
from stackd.base.levels import FEATURE_LEVEL
from stackd.base.records import encode
from stackd.engine.admit.inputs import Applied, ApplyStacks, Input, RaiseLevel, Rejected, Reply, StageContent
from stackd.engine.state.model import Blob, SpecRow
from stackd.engine.state.store import Store, Transaction
from stackd.engine.state.values import SYSTEM, Owner
from stackd.engine.state.view import View
from stackd.manager.deploy.staging import STAGE_ATTEMPTS, STAGE_BYTES, PreparedStacks, deploy, prepare, staging_inputs
from stackd.raft.entry import MAX_ENTRY_BYTES
from stackd.security.keys import KEY_BYTES, RootKey
from stackd.spec.stack import StackSpec
from tests.support.builders.live_manager import LiveManager, play
from tests.support.simulator.loop import run
from tests.support.simulator.stacks import a_service, a_stack

pytestmark = pytest.mark.slow

KEY = RootKey(bytes(KEY_BYTES))
SECRET = b"correct horse battery staple"
EMPTY = Store().view


def prepared(*stacks: StackSpec) -> PreparedStacks:
    return prepare([(stack, Owner(file=f"{stack.name}.yaml")) for stack in stacks], KEY)


def revision(content: PreparedStacks) -> ApplyStacks:
    return ApplyStacks(label="one", stacks=content.manifests, principal=SYSTEM)


def secretive(name: str = "shop") -> StackSpec:
    return a_stack(name, a_service(secret="password"), secrets={"password": SECRET})


def large_stack(services: int) -> StackSpec:
    names = [f"service-{number:04}" for number in range(services)]
    return a_stack("large", *(a_service(name, f"registry/{name}:v1", replicas=2) for name in names))


class Recorder:
    """Writer wrapper that records each submitted batch."""

    def __init__(self, manager: LiveManager) -> None:
        self._manager = manager
        self.batches: list[Sequence[Input]] = []

    @property
    def view(self) -> View:
        return self._manager.view

    async def submit_all(self, inputs: Sequence[Input]) -> tuple[Reply, ...]:
        self.batches.append(inputs)
        return await self._manager.submit(*inputs)


def test_deployment_never_submits_or_logs_a_plaintext_secret() -> None:
    async def story(manager: LiveManager) -> None:
        recorder = Recorder(manager)
        content = prepared(secretive())
        assert isinstance(await deploy(recorder, content, revision(content)), Applied)
        assert not any(SECRET in encode(one) for batch in recorder.batches for one in batch)
        assert not any(SECRET in entry.data for entry in manager.log.entries)
        assert SECRET.decode() not in repr(recorder.batches)
        (blob,) = manager.view.blobs.values()
        assert blob.sealed
        assert KEY.open_blob(blob.data, blob.digest) == SECRET

    play(story)


def test_secret_shared_by_two_stacks_is_stored_once() -> None:
    content = prepared(secretive("shop"), secretive("blog"))
    assert len(content.blobs) == 1
    refs = {ref.digest for row in content.specs for ref in row.spec.container.secrets}
    assert refs == {content.blobs[0].digest}


def test_stack_that_uses_an_undefined_secret_is_refused() -> None:
    with pytest.raises(Refused, match="password") as refused:
        prepared(a_stack("shop", a_service(secret="password")))
    assert refused.value.code == "deploy.content.missing"


def test_client_supplied_secret_digest_is_ignored() -> None:
    digest = prepared(secretive()).blobs[0].digest
    forged = a_stack("thief", a_service(config=b"x"), config=b"x")
    service, (config,) = forged.services[0], forged.configs
    container = service.task.container
    refs = tuple(msgspec.structs.replace(ref, digest=digest) for ref in container.configs)
    task = msgspec.structs.replace(service.task, container=msgspec.structs.replace(container, configs=refs))
    forged = msgspec.structs.replace(
        forged,
        services=(msgspec.structs.replace(service, task=task),),
        configs=(msgspec.structs.replace(config, digest=digest),),
    )
    assert digest.encode() not in encode(prepared(forged))
    with pytest.raises(Refused, match="conf"):
        prepared(msgspec.structs.replace(forged, configs=()))


def test_identical_task_specs_are_stored_once() -> None:
    content = prepared(a_stack("shop", a_service("a"), a_service("b"), a_service("c", "other")))
    assert len(content.specs) == 2
    assert len(content.manifests[0].services) == 3


def test_deployment_data_is_split_into_pieces_below_the_size_limit_with_nothing_left_out() -> None:
    configs = [a_stack(f"s{n}", a_service(config=bytes([n]) * 100_000), config=bytes([n]) * 100_000) for n in range(12)]
    content = prepared(*configs, large_stack(2000))
    pieces = list(staging_inputs(content, EMPTY))
    assert all(len(encode(piece)) <= STAGE_BYTES for piece in pieces)
    assert sum(len(piece.specs) for piece in pieces) == len(content.specs)
    assert sum(len(piece.blobs) for piece in pieces) == 12


def test_config_of_maximum_size_is_stored_in_its_own_raft_entry() -> None:
    async def story(manager: LiveManager) -> None:
        recorder = Recorder(manager)
        data = b"x" * (1000 * 1024)
        content = prepared(a_stack("shop", a_service(config=data), config=data))
        assert await deploy(recorder, content, revision(content)) == Applied(
            changed=True, version=manager.service().version, revision=manager.service().revision
        )
        assert [len(batch) for batch in recorder.batches] == [1, 1, 1]
        assert max(len(entry.data) for entry in manager.log.entries) < MAX_ENTRY_BYTES

    play(story)


def test_stack_of_2000_services_is_deployed_and_updated_atomically() -> None:
    async def story(manager: LiveManager) -> None:
        await manager.apply(large_stack(2000))
        assert len(manager.view.services) == 2000
        changed = [a_service(service.name, "registry/another:v2") for service in large_stack(2000).services]
        await manager.apply(a_stack("large", *changed))
        assert all(service.previous for service in manager.view.services.values())
        assert max(len(entry.data) for entry in manager.log.entries) < MAX_ENTRY_BYTES

    play(story, node=False)


def test_small_stack_is_deployed_in_one_raft_entry() -> None:
    async def story(manager: LiveManager) -> None:
        recorder = Recorder(manager)
        content = prepared(secretive())
        await deploy(recorder, content, revision(content))
        assert [[type(one) for one in batch] for batch in recorder.batches] == [[StageContent, ApplyStacks]]

    play(story)


def test_deploy_does_not_resubmit_specs_and_blobs_that_are_already_stored() -> None:
    async def story(manager: LiveManager) -> None:
        await manager.apply(secretive())
        assert list(staging_inputs(prepared(secretive()), manager.view)) == []
        (piece,) = staging_inputs(prepared(secretive(), a_stack("blog", a_service("blog", "blog:v1"))), manager.view)
        assert ([row.spec.container.image for row in piece.specs], piece.blobs) == (["blog:v1"], ())

    play(story)


class CollectingWriter:
    """Fake writer that garbage-collects the staged content just before the deployment, `times` times."""

    def __init__(self, times: int) -> None:
        self.store = Store()
        self.times = times
        self.staged: list[StageContent] = []

    @property
    def view(self) -> View:
        return self.store.view

    async def submit_all(self, inputs: Sequence[Input]) -> tuple[Reply, ...]:
        self.staged += [one for one in inputs if isinstance(one, StageContent)]
        *others, last = inputs
        if not isinstance(last, ApplyStacks):
            return tuple(Applied(changed=True) for _ in inputs)
        self.times -= 1
        missing = Rejected(code="deploy.content.missing", message="it is gone")
        return (*(Applied(changed=True) for _ in others), missing if self.times >= 0 else Applied(changed=True))


def test_data_garbage_collected_before_its_deployment_commits_is_stored_again() -> None:
    writer = CollectingWriter(times=1)
    content = prepared(secretive())
    assert run(deploy(writer, content, revision(content))) == Applied(changed=True)
    assert len(writer.staged) == 2


def test_deploy_fails_if_its_uploaded_data_is_garbage_collected_on_every_attempt() -> None:
    writer = CollectingWriter(times=100)
    content = prepared(secretive())
    reply = run(deploy(writer, content, revision(content)))
    assert isinstance(reply, Rejected)
    assert len(writer.staged) == STAGE_ATTEMPTS


def test_deploy_reports_the_error_when_storing_its_specs_or_blobs_is_rejected() -> None:
    async def story(manager: LiveManager) -> None:
        content = prepared(a_stack("shop", a_service(config=b"right"), config=b"right"))
        forged = PreparedStacks(
            manifests=content.manifests,
            specs=content.specs,
            blobs=tuple(Blob(digest=blob.digest, data=b"wrong") for blob in content.blobs),
        )
        reply = await deploy(manager.writer, forged, revision(forged))
        assert isinstance(reply, Rejected)
        assert reply.code == "deploy.content.digest"
        assert manager.view.service_named("shop_web") is None

    play(story)


def test_staging_recognizes_a_stored_spec_by_its_digest() -> None:
    store = Store()
    content = prepared(a_stack("shop", a_service()))
    rows: tuple[SpecRow, ...] = content.specs
    store.apply(1, encode(Transaction(now=store.view.now, puts=rows)))
    assert list(staging_inputs(content, store.view)) == []


@pytest.mark.parametrize("stacks", [1, 60])
def test_definitions_are_stored_for_a_rollback_although_the_deployment_fills_its_log_entry(
    stacks: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("stackd.engine.state.draft.BYTES_MAX", 20_000)
    monkeypatch.setattr("stackd.manager.deploy.staging.HISTORY_BYTES", 2_000)

    async def story(manager: LiveManager) -> None:
        await manager.submit(RaiseLevel(level=FEATURE_LEVEL))
        await manager.deploy_from_source(*(a_stack(f"shop{number}", a_service(replicas=0)) for number in range(stacks)))
        await asyncio.sleep(3600)
        (stored,) = manager.view.revisions.values()
        assert tuple(manager.view.manifests[digest].stack.name for digest in stored.manifests) == stored.stacks

    play(story)
