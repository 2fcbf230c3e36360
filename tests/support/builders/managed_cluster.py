"""An in-process manager whose source `cluster` manages it."""

from __future__ import annotations

from dataclasses import replace

from msgspec import structs

from stackd.api.control.cluster_file import ExportRequest, RecoveryKeyRequest, UndoDriftRequest
from stackd.api.rpc.method import Caller, Empty
from stackd.engine.admit.inputs import ApproveSource, PutSource
from stackd.engine.state.values import Principal, PrincipalKind
from stackd.gitops.sources.cluster_file import with_cluster_file
from stackd.manager.rebuild.export import exported_entries
from stackd.manager.rebuild.handlers import RebuildHandlers
from stackd.manager.sources.handlers.drift import DriftHandlers
from stackd.manager.views.sources.cluster_file import cluster_file_problems
from stackd.manager.volumes.backups import VolumeBackups
from stackd.security import age
from stackd.security.sops.file import encrypt
from stackd.spec.cluster_file.keys import CLUSTER_FILE
from tests.support.builders.live_manager import at_once, play
from tests.support.builders.planned_source import PlannedSource, text_tree

ADMIN = Caller(principal=Principal(kind=PrincipalKind.LOCAL_USER, name="root"))
RECOVERY_KEY, STACK_KEY, STAGING_KEY = (age.new_identity() for _ in range(3))


def sealed(content, *identities):
    """Return `content` as an encrypted file, by default for the recovery key."""
    recipients = [age.recipient_of(one) for one in identities or [RECOVERY_KEY]]
    data = content.encode() if isinstance(content, str) else content
    return encrypt(data, "file.enc", recipients, "2026-01-01T00:00:00Z").decode()


class ManagedCluster(PlannedSource):
    def __init__(self, manager):
        super().__init__(manager, "cluster")
        backups = VolumeBackups(lambda: manager.view, manager.writer.execute, manager.key, manager.logs.session)
        self.handlers = RebuildHandlers(manager.writer, manager.key, self.planner, at_once, backups)
        manager.sources.sync_now = lambda _name, *, insist, **options: self.sync(force=insist, **options)
        self.drift = DriftHandlers(manager.writer, manager.key, self.planner, at_once)

    @property
    def view(self):
        return self.manager.view

    async def declare(self, text=None, files=(), **options):
        """Commit a cluster file and other files, approve that, and deploy it."""
        self.commit(dict(files) | ({} if text is None else {CLUSTER_FILE: text}))
        await self.run(ApproveSource, name=self.name, commit=(await self.snapshot()).label)
        await self.sync(**options)

    async def run(self, command, **fields):
        await self.manager.writer.execute(command(principal=ADMIN.principal, **fields))

    async def trust_signatures(self):
        """Deploy commits without approval. In this repository, all of them count as signed."""
        source = structs.replace(self.view.sources.get(self.name), needs_approval=False, signers="an admin's key")
        await self.run(PutSource, source=source, with_credentials=True)

    async def undo_drift(self):
        """Apply the whole file as an admin, and return the paths of the entries that this was said to change."""
        plan = await self.drift.plan_undo(Empty(), ADMIN)
        await self.drift.undo(UndoDriftRequest(plan=plan.digest), ADMIN)
        return {one.path for one in plan.entries}

    async def export(self):
        files = (await self.handlers.export_cluster(ExportRequest(), ADMIN)).files
        return {path: data.decode() for path, data in files.items()}

    async def gaps(self):
        return {f"{one.kind} {one.subject}": one.why for one in (await self.handlers.plan_rebuild(Empty(), ADMIN)).gaps}

    def entries(self):
        return exported_entries(self.view, self.manager.key)

    def problems(self):
        return {one.subject: one.kind for one in cluster_file_problems(self.view)}

    def _snapshot_of(self, files):
        snapshot = with_cluster_file(super()._snapshot_of(files), text_tree(files).files(""))

        async def descends_from(commit):
            line = list(self.commits)
            return commit in line[: line.index(snapshot.label)]

        return replace(snapshot, descends_from=descends_from)


def play_managed(story):
    """Run `story` with a new `ManagedCluster`, and return its result."""

    async def begin(manager):
        cluster = await ManagedCluster(manager).add("https://git.test/ops.git", manages_cluster=True, needs_approval=True)
        await cluster.handlers.set_recovery_key(RecoveryKeyRequest(identity=RECOVERY_KEY), ADMIN)
        return await story(cluster)

    return play(begin)
