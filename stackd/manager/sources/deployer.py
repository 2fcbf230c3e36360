"""How what a source says reaches the writer: each snapshot is one revision."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping

from stackd.base.time import Instant
from stackd.engine.admit.inputs import DeployRevision, Rejected, ReportSource
from stackd.engine.admit.sources import UNAPPROVED, WAITING, patience_for
from stackd.engine.state.manifest import manifest_of
from stackd.engine.state.values import Owner, Principal, PrincipalKind, Wait, WaitReason
from stackd.gitops.runner import Deployed
from stackd.gitops.snapshot import SourceSnapshot
from stackd.manager.core.interfaces import FileKeeper
from stackd.manager.core.writer import Writer
from stackd.manager.deploy.image_tags import Tags
from stackd.manager.deploy.sops import SecretFiles
from stackd.manager.deploy.staging import Prepared, Preparing, deploy
from stackd.manager.sources.approvals import Share, share_of
from stackd.spec.mounts import contents_of
from stackd.spec.places import Place, places_of

MOUNTS_CONTENTS = 4
"""The feature level from which on managers keep contents."""

KNOWS_WAITS = 4
"""The one from which on revisions say what they left to wait; what waits does so on any."""

KNOWS_REVERTS = 4
"""The one from which on a revision can give way to the one before."""

Secure = Callable[[Collection[str]], Awaitable[None]]


async def _nothing_to_secure(contents: Collection[str]) -> None:
    assert not contents


class Proposals:
    """Implements `gitops.runner.Deployer`: a snapshot becomes one revision."""

    def __init__(
        self, writer: Writer, keeper: FileKeeper, secure: Secure = _nothing_to_secure, tags: Tags | None = None
    ) -> None:
        """`secure` returns once a majority of the managers has these contents (`contents.Contents`). `tags` knows images."""
        self._writer = writer
        self._secure = secure
        self._tags = tags or Tags(lambda: writer.view)
        self._preparing = Preparing(keeper)
        self._files = SecretFiles(lambda: writer.view, keeper)

    def owned_stacks(self, source: str) -> Mapping[str, str]:
        stacks = self._writer.view.stacks.values()
        return {stack.name: stack.owner.file for stack in stacks if stack.owner.source == source}

    def has_moved(self, source: str) -> bool:
        row = self._writer.view.sources.get(source)
        return row is not None and row.moved

    async def deploy(
        self, source: str, snapshot: SourceSnapshot, prune: tuple[str, ...], now: Instant, *, adopt: bool = False
    ) -> Deployed:
        if code := patience_for(self._writer.view.sources.get(source), snapshot.label):
            waits = (Wait(stack="", reason=WaitReason.APPROVAL),) if code == UNAPPROVED else ()
            return Deployed(_waiting(code), waits)  # without preparing what comes to nothing
        specs = self._files.opened(stack.spec for stack in snapshot.stacks)
        owners = [Owner(source=source, file=stack.file) for stack in snapshot.stacks]
        prepared = await self._tags.settled(self._preparing.prepare(zip(specs, owners, strict=True)))
        view = self._writer.view
        share = share_of(view, source, snapshot.label, snapshot.settings, Share(prepared.manifests, prune), now)
        if not isinstance(share, Share):
            return Deployed(_waiting(WAITING), share)
        command = DeployRevision(
            label=snapshot.label,
            source=source,
            stacks=share.stacks,
            principal=Principal(kind=PrincipalKind.SOURCE, name=source),
            prune=share.prune,
            adopt=adopt,
            author=snapshot.author,
            subject=snapshot.subject,
            places=tuple(self._places(snapshot, prepared)),
            left=tuple(wait.stack for wait in share.waits) if self._level() >= KNOWS_WAITS else (),
            reverts=snapshot.settings.reverts and self._level() >= KNOWS_REVERTS,
        )
        await self._secure(self._new_contents(prepared))
        return Deployed(await deploy(self._writer, prepared, command), share.waits)

    def _level(self) -> int:
        cluster = self._writer.view.cluster
        return cluster.feature_level if cluster is not None else 1

    def _new_contents(self, prepared: Prepared) -> set[str]:
        """What the state doesn't name yet. Managers that couldn't keep it refuse the revision."""
        view = self._writer.view
        if self._level() < MOUNTS_CONTENTS:
            return set()
        return {content for row in prepared.specs if row.digest not in view.specs for content in contents_of(row.spec)}

    def _places(self, snapshot: SourceSnapshot, prepared: Prepared) -> Iterator[Place]:
        """Those of the stacks that the cluster doesn't know as they are."""
        view = self._writer.view
        for stack, manifest in zip(snapshot.stacks, prepared.manifests, strict=True):
            if manifest_of(manifest).digest not in view.manifests:
                yield from places_of(stack.spec, stack.sources.position, lambda name: view.service_named(name) is None)

    def last_seen(self, source: str) -> str:
        status = self._writer.view.source_statuses.get(source)
        return status.seen if status is not None else ""

    async def report(self, report: ReportSource) -> None:
        await self._writer.submit(report)


def _waiting(code: str) -> Rejected:
    return Rejected(code=code, message="this commit waits")
