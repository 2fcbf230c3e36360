"""Every right and setting is what an admin decided last, by command or by commit, whatever else happens in between.

The model is two flat mappings of facts: those in the cluster file, and those that were decided.
"""

import asyncio
import json
from contextlib import suppress
from random import Random

import pytest

from stackd.api.control import registries, service, sources
from stackd.api.control.cluster_file import RecoveryKeyRequest
from stackd.api.control.objects import UPDATE_CONTENT, ContentRequest
from stackd.api.control.revisions import ROLLBACK_REVISION, RollbackRevisionRequest
from stackd.api.rpc.method import Caller, Empty
from stackd.base.errors import StackdError
from stackd.engine.admit import inputs
from stackd.engine.state.values import Principal, PrincipalKind, UserRole
from stackd.images.logins import RegistryLogin
from stackd.manager.sources.cluster_file.drift import drift_watch
from stackd.spec.cluster_file.keys import CLUSTER_FILE
from stackd.spec.stack import ExternalKind
from tests.support.builders.live_manager import NODE, LiveManager
from tests.support.builders.managed_cluster import ADMIN, RECOVERY_KEY, ManagedCluster, sealed
from tests.support.raft.memory_consensus import MemoryLog
from tests.support.simulator.loop import run

pytestmark = pytest.mark.slow

WORDS, ROLES, LISTED = ("one", "two", "three"), (None, "viewer", "deployer", "admin"), (False, True)
FACTS = {
    ("users.ann", "role"): ROLES,
    ("users.bob", "role"): ROLES,
    ("settings.allow", "/srv"): LISTED,
    ("settings.allow", "/data"): LISTED,
    ("settings.history", ""): (3, 5, 7),
    ("settings.ingress", "access_log"): LISTED,
    ("settings.ingress", "header_limit"): (56 << 10, 64 << 10),
    ("nodes.east", "disk"): (None, *WORDS),
    ("nodes.east", "zone"): (None, *WORDS),
    ("secrets.key", "file"): WORDS,
    ("registries.r.test", "password"): WORDS,
}
"""The values that each fact can have, by its entry and its name."""


def files_of(facts):
    """Write the facts as a cluster file. Its secrets get a new ciphertext each time."""

    def entry(path):
        return {name: value for (owner, name), value in facts.items() if owner == path and value}

    users = {name: entry(f"users.{name}") for name in ("ann", "bob") if entry(f"users.{name}")}
    allow = [f"{path}/" for path in entry("settings.allow")]  # not as the cluster spells them
    file = {
        "users": users | {"boss": {"role": "admin"}, "ci": {"role": "deployer"}},
        "settings": {"allow": allow, "history": facts["settings.history", ""], "ingress": entry("settings.ingress")},
        "nodes": {"east": {"id": NODE, "labels": entry("nodes.east")}},
        "secrets": {"key": {"file": "./key.enc"}},
        "registries": {"r.test": {"user": "pull", "password": "./password.enc"}},
    }
    secrets = {"key.enc": facts["secrets.key", "file"], "password.enc": facts["registries.r.test", "password"]}
    return {CLUSTER_FILE: json.dumps(file)} | {path: sealed(text) for path, text in secrets.items()}


def fact_in(entries, path, name):
    value = entries.get(path)
    if path == "settings.allow":
        return name in value
    if path == "nodes.east":
        return dict(value["labels"]).get(name)
    value = value[name] if value and name else value
    return value.decode() if isinstance(value, bytes) else value


class History:
    def __init__(self, seed):
        self.random, self.is_signed, self.log, self.cluster = Random(seed), seed % 2, MemoryLog(), None
        self.file = {fact: self.random.choice(values) for fact, values in FACTS.items()}
        self.decided = dict(self.file)
        self.generations, self.revoked, self.steps = set(), set(), []

    async def run_manager(self, steps):
        """Start a manager on the log of the last one, and take random steps."""
        async with LiveManager(self.log, snapshot_entries=20).running() as manager:
            former, self.cluster = self.cluster, ManagedCluster(manager)
            if former is None:
                await self.install()
            else:
                self.cluster.files, self.cluster.commits = former.files, former.commits
            kinds = (
                [self.command] * 4 + [self.commit] * 2 + [self.lesser_command] * 2 + [self.lesser_push, self.elect, self.undo]
            )
            for step in (self.cluster.sync, *self.random.choices(kinds, k=steps)):
                self.steps.append(step.__name__)
                await step()
                await self.check()

    async def install(self):
        await self.cluster.add("https://git.test/ops.git", manages_cluster=True, needs_approval=True)
        await self.cluster.handlers.set_recovery_key(RecoveryKeyRequest(identity=RECOVERY_KEY), ADMIN)
        await self.cluster.declare(files=files_of(self.file))
        if self.is_signed:
            await self.cluster.trust_signatures()

    def choose(self, unlike):
        fact = self.random.choice(list(FACTS))
        value = self.random.choice([one for one in FACTS[fact] if one != unlike[fact]])
        self.steps.append((fact, value))
        return fact, value

    def differing(self):
        return {fact[0] for fact in self.declared() if self.decided[fact] != self.file[fact]}

    def declared(self):
        return {fact: value for fact, value in self.file.items() if value or FACTS[fact] != ROLES}

    async def command(self):
        (path, name), value = self.choose(self.decided)
        self.decided[path, name] = value
        execute, call = self.cluster.run, self.cluster.manager.calls.call
        match path.split(".", 1):
            case "users", user if value:
                await execute(inputs.PutUser, name=user, role=UserRole(value))
            case "users", user:
                await execute(inputs.RemoveUser, name=user)
            case _, "allow":
                await execute(inputs.UpdateCluster, **{"allow" if value else "disallow": (name,)})
            case _, "history":
                await execute(inputs.UpdateCluster, history_limit=value)
            case _, "ingress":
                await execute(inputs.UpdateCluster, ingress=inputs.IngressChanges(**{name: value}))
            case "nodes", _:
                await execute(
                    inputs.UpdateNode, id=NODE, **{"labels": ((name, value),)} if value else {"labels_removed": (name,)}
                )
            case "secrets", _:
                await call(*secret_update(value), ADMIN)
            case "registries", host:
                login = RegistryLogin(registry=host, user="pull", password=value)
                await call(registries.LOG_IN, registries.LoginRequest(login=login, check=False), ADMIN)

    async def commit(self):
        fact, value = self.choose(self.file)
        stays_removed = FACTS[fact] == ROLES and self.file[fact] and not self.decided[fact]
        self.file[fact], self.decided[fact] = value, None if stays_removed else value
        await (self.cluster.push if self.is_signed else self.cluster.declare)(files=files_of(self.file))

    async def undo(self):
        assert await self.cluster.undo_drift() == self.differing()
        self.decided |= self.declared()

    async def lesser_command(self):
        name = self.random.choice(["ci", *(one for one in ("ann", "bob") if self.decided[f"users.{one}", "role"] != "admin")])
        role = UserRole(self.decided.get((f"users.{name}", "role")) or "deployer")
        caller = Caller(principal=Principal(kind=PrincipalKind.CERTIFICATE, name=name), role=role)
        calls = [
            (service.SYNC, service.SyncRequest(source="cluster")),
            (service.SYNC, service.SyncRequest(approve_prune=True)),
            (sources.SUSPEND_SOURCE, sources.SuspendSourceRequest(name="cluster")),
            (
                sources.APPROVE_SOURCE,
                sources.ApproveSourceRequest(name="cluster", commit=(await self.cluster.snapshot()).label),
            ),
            (ROLLBACK_REVISION, RollbackRevisionRequest(source="cluster")),
            secret_update("leaked"),
        ]
        for method, request in self.random.sample(calls, 3):
            self.steps.append((name, request))
            with suppress(StackdError):
                await self.cluster.manager.calls.call(method, request, caller)

    async def lesser_push(self):
        """Reset the branch to an old commit or, where no signature is needed, push a new one. An admin takes that back."""
        cluster, tip = self.cluster, self.cluster.files
        new = [] if self.is_signed else [files_of(self.file | dict([self.choose(self.file)]))]
        cluster.files = self.random.choice([self.random.choice(list(cluster.commits.values())), *new])
        await cluster.sync()
        await self.lesser_command()
        await self.check()
        cluster.files = tip

    async def elect(self):
        manager = self.cluster.manager
        manager.consensus.step_down()
        await asyncio.sleep(1)
        manager.consensus.lead()
        await manager.writer.wait_ready()
        await self.cluster.sync(force=False)

    async def check(self):
        cluster, entries = self.cluster, self.cluster.entries()
        assert {fact: fact_in(entries, *fact) for fact in FACTS} == self.decided, self.steps
        assert dict((await cluster.drift.drift(Empty(), ADMIN)).entries).keys() == self.differing(), self.steps
        await drift_watch(cluster.manager.writer, cluster.manager.key).reconcile()
        assert cluster.problems().keys() == self.differing(), self.steps
        former, self.generations = self.generations, {(one.name, one.generation) for one in cluster.view.users.values()}
        self.revoked |= former - self.generations
        assert self.revoked.isdisjoint(self.generations), self.steps


def secret_update(text):
    return UPDATE_CONTENT, ContentRequest(kind=ExternalKind.SECRET, name="key", data=text.encode())


@pytest.mark.parametrize("seed", range(12))
def test_every_right_and_setting_follows_the_latest_decision_of_an_admin(seed):
    async def play():
        history = History(seed)
        for _restart in range(3):
            await history.run_manager(steps=14)

    run(play())
