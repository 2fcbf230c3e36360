"""A commit skips the stacks that it doesn't change, and decides exactly what it would if it looked at all of them."""

from __future__ import annotations

import asyncio
import contextlib
import copy
import cProfile
import hashlib
import json
import random
from collections import Counter
from contextlib import nullcontext, suppress

import pytest
from msgspec.structs import replace

from stackd.api.control.releases import ROLLBACK_STACK, RollbackStackRequest
from stackd.api.control.revisions import ROLLBACK_REVISION, RollbackRevisionRequest
from stackd.api.control.service import STATUS
from stackd.api.rpc.method import Empty
from stackd.base.errors import StackdError
from stackd.engine.admit import inputs
from stackd.engine.admit.commit_effects import changed_stacks
from stackd.engine.admit.refusal import Refusal
from stackd.engine.admit.unchanged_stacks import without_unchanged_stacks
from stackd.engine.state.memo import Memo
from stackd.engine.state.model import ENTRY_LABEL, Blob
from stackd.engine.state.model.manifest import FileManifest
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import Availability
from stackd.engine.state.view import View
from stackd.gitops.reader import StackReader
from stackd.manager.deploy.image_tags import TagResolver
from stackd.manager.sources.deciding.deployer import SourceDeployer
from stackd.manager.sources.deciding.stack_drafts import pin_unchanged
from stackd.manager.sources.options import POLL, SyncOptions
from stackd.manager.sources.watching.watcher import SourceWatcher
from stackd.manager.views.releases.drift import stack_hold
from stackd.spec.stack import ExternalKind
from stackd.spec.stack.digest import blob_digest
from tests.support.builders.commits import FaultyNode
from tests.support.builders.live_manager import ANN, NODE, at_once, play
from tests.support.builders.planned_source import PlannedSource, text_tree
from tests.support.simulator.loop import VirtualClock

NAMES = "abcde"
USER = ANN.principal


class Repository:
    """A source that keeps its reader and its deployer between commits, as a leader does. `files` is its newest commit."""

    def __init__(self, manager) -> None:
        self.files: dict[str, str] = {}
        self._reader = StackReader({})
        tags = TagResolver(lambda: manager.view, manager._ask)
        deployer = SourceDeployer(manager.writer, manager.key, tags=tags, off_loop=at_once)
        self.watcher = SourceWatcher("main", self, deployer, VirtualClock())

    async def snapshot(self):
        label = hashlib.sha256(json.dumps(self.files).encode()).hexdigest()
        return self._reader.read(text_tree(self.files), "ops").snapshot(label)


def a_stack(name: str) -> dict:
    """Return a stack file. `a` owns a network and a secret that `b` uses, and `c` uses a config that was created by hand."""
    web = {"image": "app:1", "deploy": {"update_config": {"monitor": "1s"}}}
    own, external = {"name": "shared", "file": "token"}, {"name": "shared", "external": True}
    match name:
        case "a":
            return {"services": {"web": web | _SHARED}, "secrets": {"s": own}, "networks": {"n": {"name": "shared"}}}
        case "b":
            return {"services": {"web": web | _SHARED}, "secrets": {"s": external}, "networks": {"n": external}}
        case "c":
            return {"services": {"web": web | {"configs": ["manual"]}}, "configs": {"manual": {"external": True}}}
    return {"services": {"web": web | {"volumes": ["data:/data"]}}, "volumes": {"data": {}}}


_SHARED = {"secrets": ["s"], "networks": ["n"]}

_ROUTER = {
    "traefik.http.routers.web.rule": "Host(`three.example.com`)",
    "traefik.http.routers.web.middlewares": "zip",
    "traefik.http.services.web.loadbalancer.server.port": "80",
}
_SERVICE_KEYS = {
    "image": ["app:1", "app:2", "app:2", "bad"],
    "environment": [["A=1"], ["A=2"]],
    "ports": [[], ["80:80"], ["81:80"]],
    "x-stackd": [{}, {"route": "one.example.com:80"}, {"route": "two.example.com:80"}, {"pin_image": True}],
    "volumes": [[], ["/srv/x:/x"]],
    "expose": [[], ["90"]],
    "labels": [{}, _ROUTER, _ROUTER | {"traefik.http.middlewares.zip.compress": "true"}],
}
_SETTINGS = ["{}", "on_error: stop", "revert_group: all", "stacks: {d: {approval: manual}}"]


class History:
    """Random commits and manual changes. `seen` has everything that the cluster has stored, answered and shown."""

    def __init__(self, manager, seed: int) -> None:
        self.manager, self.random, self.seen = manager, random.Random(seed), []
        self.stacks, self.others = {name: a_stack(name) for name in NAMES}, {"a/token": "0"}
        self.repository = Repository(manager)
        manager.writer.listen(lambda changes: self.seen.append((list(map(_comparable, changes.puts)), changes.deletes)))

    async def run(self, steps: int) -> list:
        await PlannedSource(self.manager).add(allowed=("/srv",))
        await self.manager.submit(inputs.UpdateNode(id=NODE, principal=USER, labels=((ENTRY_LABEL, "on"),)))
        await self.put_config(inputs.CreateFile)
        await self.sync()
        for _ in range(steps):
            await self.random.choice([self.commit, self.commit, self.change_by_hand])()
            await asyncio.sleep(self.random.choice([0.3, 5, 5]))
            self.seen.append(await self.manager.calls.call(STATUS, Empty(), ANN))
        return self.seen

    async def sync(self) -> bool:
        self.repository.files = {f"{name}/stack.yaml": json.dumps(one) for name, one in self.stacks.items()} | self.others
        try:
            await self.repository.watcher.sync_now(SyncOptions(force=self.random.random() < 0.3))
        except StackdError as error:
            self.seen.append((error.code, error.message))
            return False
        return True

    async def commit(self) -> None:
        before, pick = copy.deepcopy((self.stacks, self.others)), self.random.choice
        name = pick(NAMES)
        stack = self.stacks.setdefault(name, a_stack(name))
        match pick(["key"] * 6 + ["secret", "secret", "service", "objects", "remove", "settings", "volume"]):
            case "key":
                key = pick(list(_SERVICE_KEYS))
                stack["services"]["web"][key] = pick(_SERVICE_KEYS[key])
            case "secret":
                self.others["a/token"] = pick("123")
            case "service" if not stack["services"].pop("job", None):
                stack["services"]["job"] = {"image": "app:1", "depends_on": ["web"]}
            case "objects":
                self.stacks[name], self.others[f"{name}/token"] = a_stack(pick(NAMES)), "0"
            case "remove":
                del self.stacks[name]
            case "settings":
                self.others[".stackd.yaml"] = pick(_SETTINGS)
            case "volume" if "volumes" in stack:
                stack["volumes"]["data"] = {"name": pick(["one", "two"])}
        if not await self.sync() and self.random.random() < 0.8:
            self.stacks, self.others = before

    async def change_by_hand(self) -> None:
        manager, pick = self.manager, self.random.choice
        service, source = f"{pick(NAMES)}_web", manager.view.sources.get("main")
        commands = [
            inputs.ScaleService(name=service, replicas=pick([0, 2]), principal=USER, override=True),
            inputs.ForceUpdate(name=service, principal=USER),
            inputs.RollbackService(name=service, principal=USER, override=True),
            inputs.RemoveService(name=service, principal=USER, override=True),
            inputs.RemoveStack(name=pick(NAMES), principal=USER, override=True),
            inputs.PutSource(source=replace(source, allowed=pick([(), ("/srv",), ("host",)])), principal=USER),
            inputs.UpdateNode(id=NODE, principal=USER, availability=pick([Availability.ACTIVE] * 2 + [Availability.DRAIN])),
        ]
        match pick(["command"] * 7 + ["config", "tag", "rollback", "rollback"]):
            case "command":
                self.seen.append(await manager.submit(pick(commands)))
            case "config":
                await self.put_config(inputs.UpdateFile)
            case "tag":
                manager.registry[pick(["app:1", "app:2"])] = f"sha256:{pick('123') * 64}"
            case "rollback":
                of_source = ROLLBACK_REVISION, RollbackRevisionRequest(source="main")
                of_stack = ROLLBACK_STACK, RollbackStackRequest(stack=pick(NAMES))
                with suppress(StackdError):
                    await manager.calls.call(*pick([of_source, of_stack]), ANN)

    async def put_config(self, command) -> None:
        data = self.random.randbytes(4)
        file = FileManifest(name="manual", digest=blob_digest(data))
        staged = inputs.StageContent(blobs=(Blob(digest=file.digest, data=data),))
        self.seen.append(await self.manager.submit(staged, command(kind=ExternalKind.CONFIG, file=file, principal=USER)))


def _comparable(row):
    return replace(row, data=b"") if isinstance(row, Blob) and row.sealed else row  # each encryption has its own nonce


def _changed_stacks_among_all(*arguments):
    """Find a commit's effect on all stacks. A refused commit has none, so only admitting each stack alone can rule one out."""
    with pytest.MonkeyPatch.context() as patch, contextlib.suppress(Refusal):
        patch.setattr("stackd.engine.admit.commit_effects.Refusal", ())
        return changed_stacks(*arguments)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("stackd.engine.admit.unchanged_stacks.without_unchanged_stacks", without_unchanged_stacks)
        return changed_stacks(*arguments)


def _pin_only_held(view, prepared):
    """Nothing else pins a held stack, whose specs would then be staged a second time without their pins."""
    return pin_unchanged(view, prepared) if stack_hold(view, prepared.manifests[0].name) else None


def look_at_every_stack(patch: pytest.MonkeyPatch) -> None:
    """Turn off the memo, and everything that skips a stack because of its results."""
    patch.setattr("stackd.engine.state.store.Tables.memoized", View.memoized)
    patch.setattr("stackd.gitops.trees.git_tree.GitTree.edits_since", lambda *_: None)
    patch.setattr("stackd.manager.sources.deciding.stack_drafts.pin_unchanged", _pin_only_held)
    patch.setattr("stackd.manager.sources.deciding.decide.changes_volumes", lambda *_: True)
    patch.setattr("stackd.engine.admit.unchanged_stacks.without_unchanged_stacks", lambda _, given: given)
    patch.setattr("stackd.manager.sources.deciding.approvals.changed_stacks", _changed_stacks_among_all)
    patch.setattr("stackd.engine.outcome.revision_results._has_all_outcomes", lambda _: False)
    patch.setattr("stackd.manager.views.overview._summarize", lambda *_: None)
    patch.setattr("stackd.manager.ingress.host_plan._local_claims", lambda *_: None)
    patch.setattr("stackd.manager.deploy.orphaned_volumes.changes_volumes", lambda *_: True)


def first_difference(seed: int):
    """Run a history with and without skipping stacks, and return the first two observations that differ, or None."""

    def observe() -> list:
        return play(lambda manager: History(manager, seed).run(steps=30), FaultyNode())

    incremental = observe()
    with pytest.MonkeyPatch.context() as patch:
        look_at_every_stack(patch)
        full = observe()
    return next((pair for pair in zip([*incremental, None], [*full, None], strict=False) if pair[0] != pair[1]), None)


@pytest.mark.parametrize("seed", [*range(4), *(pytest.param(seed, marks=pytest.mark.long) for seed in range(4, 100))])
def test_skipping_unchanged_stacks_changes_no_log_entry_reply_or_status(seed: int) -> None:
    if (difference := first_difference(seed)) is not None:
        assert difference[0] == difference[1]


def test_the_comparison_notices_a_memo_that_misses_changes(monkeypatch) -> None:
    monkeypatch.setattr(Memo, "record_change", lambda *_: None)
    assert first_difference(0) is not None


def calls_of_a_commit(stacks: int, *, with_objects: bool = False, after_rollback: bool = False) -> Counter[str]:
    """Return the calls of each function of stackd from a commit that changes one stack until it has converged."""

    def text(version: int) -> str:
        service = {"image": "app:1", "environment": [f"V={version}"], "deploy": {"update_config": {"monitor": "1s"}}}
        if not with_objects:
            return json.dumps({"services": {"web": service, "api": service}})
        uses = {"volumes": ["data:/data"], "secrets": ["s"], "ports": ["80"], "x-stackd": {"route": "HOST.example.com:80"}}
        job = {"image": "app:1", "depends_on": {"web": {"condition": "service_healthy"}}}
        objects = {"volumes": {"data": {}}, "secrets": {"s": {"file": "../token"}}}
        return json.dumps({"services": {"web": service | uses, "api": service | job}, **objects})

    async def story(manager):
        await PlannedSource(manager).add()
        if with_objects:
            await manager.submit(inputs.UpdateNode(id=NODE, principal=USER, labels=((ENTRY_LABEL, "on"),)))
        repository = Repository(manager)
        repository.files = {f"s{number}/stack.yaml": text(0).replace("HOST", f"s{number}") for number in range(stacks)}
        for version in range(4):
            repository.files = repository.files | {"s0/stack.yaml": text(version).replace("HOST", "s0"), "token": "1"}
            if after_rollback and version == 3:
                await manager.calls.call(ROLLBACK_STACK, RollbackStackRequest(stack="s0"), ANN)
                await manager.settle()
            with cProfile.Profile() if version == 3 else nullcontext() as profile:
                await repository.watcher.sync_now(POLL)
                await manager.until(lambda: all(row.finished_at for row in manager.view.revisions.values()))
                assert (await manager.calls.call(STATUS, Empty(), ANN)).converged
        return _named_calls(profile)

    return play(story)


def _named_calls(profile: cProfile.Profile) -> Counter[str]:
    calls = Counter()
    for entry in profile.getstats():
        if "/stackd/" in getattr(entry.code, "co_filename", "") and not entry.code.co_name.startswith("<"):
            calls[entry.code.co_qualname] += entry.callcount
    return calls


@pytest.mark.parametrize("after_rollback", [False, True])
def test_a_commit_does_not_load_admit_or_diagnose_the_stacks_that_it_does_not_change(after_rollback: bool) -> None:
    few, many = (calls_of_a_commit(stacks, with_objects=True, after_rollback=after_rollback) for stacks in (2, 6))
    for name in (
        "load_stack",
        "_Decider.decide",
        "manifest_of",
        "DeploymentWriter.put_stack",
        "service_condition",
        "stack_view",
        "service_problem",
        "route_warnings",
        "volume_claims",
        "RouteResolver.routes",
        "_route_view",
    ):
        assert many[name] == few[name] > 0, name


def test_an_unchanged_stack_adds_only_a_few_calls_to_a_commit() -> None:
    growth = calls_of_a_commit(23) - calls_of_a_commit(3)
    assert growth.total() // 20 <= 15, growth.most_common(10)


def test_a_task_report_does_not_scan_other_stacks_that_roll_out_from_an_earlier_commit() -> None:
    def calls(replicas: int) -> int:
        def text(number: int) -> str:
            return json.dumps({"services": {"web": {"image": "app:1", "deploy": {"replicas": number}}}})

        async def story(manager):
            await PlannedSource(manager).add()
            repository, manager.node_works = Repository(manager), False
            for name, number in (("a", replicas), ("b", replicas), ("c", 0)):
                repository.files |= {f"{name}.yaml": text(number)}
                await repository.watcher.sync_now()
            with cProfile.Profile() as profile:
                for task in (manager.tasks(f"{name}_web")[slot] for slot in range(2) for name in "ab"):
                    status = replace(manager.view.status_of(task.id), state=TaskState.RUNNING)
                    await manager.submit(inputs.ReportTasks(node_id=NODE, statuses=(status,)))
            return _named_calls(profile)["_slot_condition"]

        return play(story)

    assert calls(30) == calls(5) > 0
