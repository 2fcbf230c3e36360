"""Comparing revisions, and the way back to one: over all stacks of a commit at once, from the manifests that are kept."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Iterator, Sequence

from stackd.api.control.revisions import DIFF, GO_BACK, DiffRequest, DiffView, GoBackRequest, GoneBack, RevisionChangeView
from stackd.api.rpc.method import Caller
from stackd.api.rpc.router import answers
from stackd.base.errors import NotFound, Refused
from stackd.engine.admit.inputs import DeployRevision
from stackd.engine.admit.revisions import last_good, latest_of
from stackd.engine.state.dirty import JOBS
from stackd.engine.state.manifest import FileManifest, ServiceManifest, StackManifest
from stackd.engine.state.model import Revision
from stackd.engine.state.view import View
from stackd.gitops.sync import reason_to_hold
from stackd.manager.core.reply import accepted
from stackd.manager.core.writer import Writer
from stackd.manager.views.revisions import revision_view
from stackd.spec.changes import changed_fields, told_change
from stackd.spec.mounts import contents_of

SHORTEST_NAME = 4
"""Characters of a commit that name it, if no other begins so."""

_LIST_HINT = "`stackd history` lists the latest"


HaveContents = Callable[[Collection[str]], Awaitable[None]]


class RevisionDesk:
    """The part of the control service that looks at earlier revisions and goes back to them."""

    def __init__(self, writer: Writer, have_contents: HaveContents) -> None:
        """`have_contents` returns once nodes can fetch these contents from here (`contents.Contents`)."""
        self._writer = writer
        self._have_contents = have_contents

    @property
    def _view(self) -> View:
        return self._writer.view

    @answers(DIFF)
    async def diff(self, request: DiffRequest, caller: Caller) -> DiffView:
        before = revision_named(self._view, request.before) if request.before else _last_good(self._view, "")
        after = revision_named(self._view, request.after) if request.after else latest_of(self._view, before.source)
        assert after is not None  # there is `before`
        old, new = (_manifests(self._view, row) for row in (before, after))
        if not (before.source and before.source == after.source):  # what people apply is no whole
            old, new = {name: old[name] for name in old if name in new}, {name: new[name] for name in new if name in old}
        changes = tuple(change for name in sorted(old | new) for change in _changes(self._view, old.get(name), new.get(name)))
        return DiffView(before=revision_view(self._view, before), after=revision_view(self._view, after), changes=changes)

    @answers(GO_BACK)
    async def go_back(self, request: GoBackRequest, caller: Caller) -> GoneBack:
        """Raises NotFound("revision.unknown"), or Refused where it isn't kept or most stacks would go; Unavailable if the files
        that it mounts are gone."""
        view = self._view
        name, source = request.revision, request.source
        target = revision_named(view, name, source) if name else _last_good(view, source)
        manifests = _manifests(view, target)
        owned = {stack.name for stack in view.stacks.values() if target.source and stack.owner.source == target.source}
        gone = tuple(sorted(owned - manifests.keys()))
        reason = reason_to_hold(len(gone), len(owned), len(manifests), has_moved=False)
        if reason and not request.approve_prune:
            what = f"{target.label[:12]} lacks {len(gone)} of the {len(owned)} stacks that run: {', '.join(gone)}"
            raise Refused("revision.prune", what, hint="--approve-prune removes them (volumes stay)")
        services = tuple(
            view.called(stack.name, service.name)
            for stack in manifests.values()
            for service in stack.services
            if service.settings.mode not in JOBS  # they stay as they are
        )
        kept = {view.called(stack.name, service.name) for stack in manifests.values() for service in stack.services}
        leaving = {service.name for stack in (*gone, *manifests) for service in view.services_of_stack(stack)} - kept
        left = _present_commit(view, target.source)
        command = DeployRevision(
            label=target.label,
            source=target.source,
            stacks=tuple(manifests.values()),
            principal=caller.principal,
            role=caller.role,
            prune=gone,
            author=target.author,
            subject=target.subject,
            back_from=left if left != target.label else "",
        )
        specs = (view.specs.get(service.spec) for stack in manifests.values() for service in stack.services)
        await self._have_contents({content for row in specs if row is not None for content in contents_of(row.spec)})
        reply = accepted(await self._writer.submit(command))
        revision = self._view.revisions.get(reply.revision) or target
        return GoneBack(
            revision=revision_view(view, revision),
            left=left,
            changed=reply.changed,
            services=services,
            submissions=tuple(self._submission(name) for name in services),
            gone=tuple(sorted(leaving)),
        )

    def _submission(self, name: str) -> int:
        service = self._view.service_named(name)
        return service.submitted.spec_version if service is not None else 0


def revision_named(view: View, name: str, source: str = "") -> Revision:
    """The latest revision whose id or commit begins so. Raises NotFound, or Refused for several commits."""
    if (row := view.revisions.get(name)) is not None:
        return row
    rows = [row for row in view.revisions.values() if source in ("", row.source)]
    found = [row for row in rows if row.label.startswith(name)] or [row for row in rows if row.id.startswith(name)]
    if not found or (len(name) < SHORTEST_NAME and all(row.label != name for row in found)):
        hint = f"{_LIST_HINT}; `stackd service rollback` is for one service"
        raise NotFound("revision.unknown", f'no revision "{name}" is on record', hint=hint)
    if len({row.label for row in found}) > 1:
        raise Refused("revision.ambiguous", f'several commits begin with "{name}"', hint="name more of it")
    return max(found, key=lambda row: (bool(row.manifests), row.created_at, row.id))


def _present_commit(view: View, source: str) -> str:
    """What the source has at present, as far as anybody has looked."""
    row, status, latest = view.sources.get(source), view.source_statuses.get(source), latest_of(view, source)
    if row is not None and row.hold is not None and (status is None or status.seen in ("", row.hold.commit)):
        return row.hold.commit
    return status.seen if status is not None and status.seen else latest.label if latest is not None else ""


def _last_good(view: View, source: str) -> Revision:
    """The last revision before the present one that had converged. Going back again leads further back."""
    sources = {row.source for row in view.revisions.values() if row.source} if not source else {source}
    if len(sources) != 1:
        names = ", ".join(sorted(sources))
        why = f"there are revisions of several sources: {names}" if sources else "no source has deployed anything"
        raise Refused("revision.whose", why, hint=f"name one with --source, or a revision: {_LIST_HINT}")
    (source,) = sources
    good = last_good(view, source)
    if good is None:
        why = f"no earlier revision of {source} that had converged is kept"
        raise NotFound("revision.unknown", why, hint=f"name one: {_LIST_HINT}")
    return good


def _manifests(view: View, revision: Revision) -> dict[str, StackManifest]:
    """The stacks of a revision by name. Raises Refused("revision.gone") if they aren't kept."""
    rows = [view.manifests.get(digest) for digest in revision.manifests]
    found = {row.stack.name: row.stack for row in rows if row is not None}
    if len(found) != len(revision.stacks):
        why = f"what {revision.label[:12]} deployed isn't kept any more"
        raise Refused("revision.gone", why, hint="the cluster keeps the last 50; git has the others: revert to it there")
    return found


def _changes(view: View, old: StackManifest | None, new: StackManifest | None) -> Iterator[RevisionChangeView]:
    """What differs in one stack."""
    stack = old or new
    assert stack is not None
    before = {one.name: one for one in old.services} if old else {}
    after = {one.name: one for one in new.services} if new else {}
    for name in sorted(before | after):
        scoped = f"{stack.name}_{name}"
        if name not in before or name not in after:
            yield RevisionChangeView(service=scoped, action="create" if name in after else "remove")
            continue
        for change in _changed(view, before[name], after[name]):
            key, was, will = told_change(*change)
            yield RevisionChangeView(service=scoped, action="update", field=key, before=was, after=will)
    if old is not None and new is not None:
        for kind, one, other in (("configs", old.configs, new.configs), ("secrets", old.secrets, new.secrets)):
            for name in _changed_files(one, other):
                yield RevisionChangeView(service=stack.name, action="update", field=f"{kind}.{name}")


def _changed(view: View, before: ServiceManifest, after: ServiceManifest) -> list[tuple[str, str, str]]:
    old, new = view.specs.get(before.spec), view.specs.get(after.spec)
    specs = changed_fields(old.spec, new.spec) if old is not None and new is not None else []
    return [*changed_fields(before.settings, after.settings), *specs]


def _changed_files(before: Sequence[FileManifest], after: Sequence[FileManifest]) -> list[str]:
    old, new = {one.name: one for one in before}, {one.name: one for one in after}
    return sorted(name for name in old | new if old.get(name) != new.get(name))
