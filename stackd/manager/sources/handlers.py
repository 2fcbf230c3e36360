"""Handlers that add, update, suspend and remove the git repositories that the cluster deploys from ("sources"), and approve
their commits.

Repository credentials are encrypted before they are submitted for storage, and are decrypted by the manager that fetches.
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable
from urllib.parse import urlsplit

import msgspec

from stackd.api.control import sources as api
from stackd.api.rpc.method import Caller, Empty
from stackd.api.rpc.router import handles
from stackd.api.views import SourceView
from stackd.base.errors import NotFound, Refused, StackdError
from stackd.base.time import SECOND, Duration
from stackd.engine.admit.inputs import ApproveSource, Input, PutSource, RemoveSource, RemoveStack, SuspendSource
from stackd.engine.state.model import Source
from stackd.engine.state.sources.previews import origin_of_source
from stackd.engine.state.sources.promotion import CHOSEN_COMMITS_LEVEL, promotable_commits, promotion_of
from stackd.engine.state.values import SealedCredentials, SourceKind, UserRole
from stackd.engine.state.view import View
from stackd.gitops.git.credentials import HOOK, NO_CREDENTIALS, Credentials, check_credentials
from stackd.gitops.git.remote import Remote, validate_path, validate_remote
from stackd.gitops.git.signatures import validate_signers
from stackd.gitops.git.tag_selector import validate_source_ref
from stackd.manager.core.interfaces import BlobSealer
from stackd.manager.core.source_secrets import seal_credentials, unseal_credentials
from stackd.manager.images.builder_choice import has_auto_builders
from stackd.manager.sources.directory_settings import concerns_directory, directory_source
from stackd.spec.named_environment import NamedEnvironment

SHORTEST_INTERVAL = Duration(1 * SECOND)

_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,62}")
"""Valid names of git sources. A name is also used as a directory name."""


class SourceHandlers:
    """RPC handlers that manage the git repositories that the cluster deploys from. `views` returns their current status as the
    API shows it, and `approve_as_planned` is that of `SourcePlanner`.
    """

    def __init__(
        self,
        view: Callable[[], View],
        views: Callable[[], tuple[SourceView, ...]],
        execute: Callable[..., Awaitable[None]],
        sealer: BlobSealer,
        approve_as_planned: Callable[[ApproveSource, str], Awaitable[None]],
    ) -> None:
        self._approve_as_planned = approve_as_planned
        self._view = view
        self._views = views
        self._execute = execute
        self._sealer = sealer

    @handles(api.SOURCES)
    async def sources(self, request: Empty, caller: Caller) -> api.SourcesView:
        return api.SourcesView(
            items=self._views(),
            has_environments=True,
            has_cluster_files=True,
            has_directories=True,
            has_auto_builders=has_auto_builders(self._view()),
        )

    @handles(api.PUT_SOURCE)
    async def put_source(self, request: api.PutSourceRequest, caller: Caller) -> SourceView:
        """Add or update a source. Raises StackdError with source.* for invalid settings."""
        before = None if request.new else self._source(request.name)
        if concerns_directory(request, before):
            _check_name(request.name)
            source = directory_source(self._view(), request, before)
        else:
            allow_local = not caller.address or _changes_only_builder(request)
            source = updated_source(request, before, self._sealer, allow_local=allow_local)
        command = PutSource(
            source=source,
            principal=caller.principal,
            new=request.new,
            with_credentials=True,
            names_builder=bool(request.builder),
        )
        await self._execute(command)
        return self._source_view(request.name)

    @handles(api.REMOVE_SOURCE)
    async def remove_source(self, request: api.RemoveSourceRequest, caller: Caller) -> Empty:
        stacks = [stack.name for stack in self._view().stacks.values() if stack.owner.source == request.name]
        commands: list[Input] = [RemoveSource(name=request.name, principal=caller.principal)]
        if request.with_stacks and origin_of_source(self._view(), request.name) is None:  # a preview takes its stacks along
            commands += [RemoveStack(name=stack, principal=caller.principal) for stack in stacks]
        await self._execute(*commands)
        return Empty()

    @handles(api.SUSPEND_SOURCE)
    async def suspend_source(self, request: api.SuspendSourceRequest, caller: Caller) -> SourceView:
        check_may_control(self._view().sources.get(request.name), caller, "suspend")
        command = SuspendSource(
            name=request.name, principal=caller.principal, reason=request.reason, span_ns=Duration(request.span_ns)
        )
        await self._execute(command)
        return self._source_view(request.name)

    @handles(api.RESUME_SOURCE)
    async def resume_source(self, request: api.ResumeSourceRequest, caller: Caller) -> SourceView:
        check_may_resume(self._view().sources.get(request.name), caller)
        await self._execute(SuspendSource(name=request.name, principal=caller.principal, resume=True))
        return self._source_view(request.name)

    @handles(api.APPROVE_SOURCE)
    async def approve_source(self, request: api.ApproveSourceRequest, caller: Caller) -> SourceView:
        """Approve a git commit for deployment. Raises Refused("source.stale") if the repository has moved past the commit that
        the user reviewed, and Refused("plan.stale") if its effect is no longer the reviewed one.
        """
        view, source = self._view(), self._source(request.name)
        check_may_control(source, caller, "approve a commit of")
        status = view.source_statuses.get(source.name)
        pending = promotion_of(view, source, view.now).pending if source.after and request.at_once else None
        if (status is None or status.seen != request.commit) and (pending is None or pending.label != request.commit):
            _check_may_choose(view, source, request.commit)
        approval = ApproveSource(
            name=request.name, commit=request.commit, principal=caller.principal, at_once=request.at_once, stacks=request.stacks
        )
        await (self._approve_as_planned(approval, request.plan) if request.plan else self._execute(approval))
        return self._source_view(request.name)

    def _source(self, name: str) -> Source:
        if (source := self._view().sources.get(name)) is None:
            raise NotFound("source.not_found", f'there is no source "{name}"', hint="run `stackd source ls` to list sources")
        return source

    def _source_view(self, name: str) -> SourceView:
        found = next((one for one in self._views() if one.name == name), None)
        if found is None:
            raise NotFound("source.not_found", f'source "{name}" was removed by another request')
        return found


def check_may_control(source: Source | None, caller: Caller, action: str) -> None:
    """Raise Refused if the source manages the cluster and the caller is no admin. `action` precedes the source's name."""
    if source is not None and source.manages_cluster and caller.role is not UserRole.ADMIN:
        raise Refused("api.access.denied", f"only an admin may {action} {source.name}, which manages the cluster")


def check_may_resume(source: Source | None, caller: Caller) -> None:
    """Raise Refused if resuming would end an admin's suspension. Any deployer may end the hold after a rollback."""
    if source is not None and source.suspension is not None:
        check_may_control(source, caller, "resume")


def _check_name(name: str) -> None:
    if not _NAME.fullmatch(name):
        raise Refused("source.name.bad", f'invalid source name "{name}"', hint="use letters, digits, - _ and .")


def updated_source(request: api.PutSourceRequest, before: Source | None, sealer: BlobSealer, *, allow_local: bool) -> Source:
    """Check a request, and return the source `before` with its changes. Raises StackdError with source.*."""
    _check_name(request.name)
    if request.git is None and (before is None or before.kind is not SourceKind.GIT):
        hint = "pass --git URL, or --dir PATH for a directory"
        raise Refused("source.git.needed", "a git repository URL is required", hint=hint)
    base = before or Source(name=request.name, kind=SourceKind.GIT, location="")
    remote = validate_remote(base.location if request.git is None else request.git, allow_local=allow_local)
    source = msgspec.structs.replace(
        base,
        kind=SourceKind.GIT,
        node="",
        manages_cluster=base.manages_cluster if request.manages_cluster is None else request.manages_cluster,
        location=remote.url,
        ref=base.ref if request.ref is None else validate_source_ref(request.ref),
        path=base.path if request.path is None else validate_path(request.path),
        interval_ns=base.interval_ns if request.interval_ns is None else _checked_interval(request.interval_ns),
        allowed=None if request.default_allowed else base.allowed if request.allowed is None else request.allowed,
        credentials=_credentials(request, before, remote, sealer),
        needs_approval=base.needs_approval if request.needs_approval is None else request.needs_approval,
        signers=base.signers if request.signers is None else validate_signers(request.signers),
        reverts=base.reverts if request.reverts is None else request.reverts,
        environment=base.environment if request.environment is None else request.environment,
        suffix=base.suffix if request.suffix is None else request.suffix,
        after=base.after if request.after is None else request.after,
        after_time_ns=Duration(base.after_time_ns if request.after_time_ns is None else request.after_time_ns),
        builder=base.builder if request.builder is None else request.builder,
        auto_builder=_is_builder_automatic(request, base),
    )
    NamedEnvironment(source.environment, source.suffix).check()
    is_unguarded = source.manages_cluster and not source.signers and request.needs_approval is None
    return msgspec.structs.replace(source, needs_approval=True) if is_unguarded else source


def _changes_only_builder(request: api.PutSourceRequest) -> bool:
    """Return True for a request that reads nothing new from the leader's disk, and so may come from another host."""
    return request == api.PutSourceRequest(name=request.name, builder=request.builder, auto_builder=request.auto_builder)


def _is_builder_automatic(request: api.PutSourceRequest, before: Source) -> bool:
    if request.auto_builder is not None:
        return request.auto_builder
    return before.auto_builder and request.builder is None


def _credentials(
    request: api.PutSourceRequest, before: Source | None, remote: Remote, sealer: BlobSealer
) -> SealedCredentials | None:
    """Return a git source's new credentials, encrypted: those in the request merged into the stored ones. Stored
    credentials are never reused for a different git host.
    """
    given = request.credentials
    if before is not None and before.credentials is not None and given != NO_CREDENTIALS:
        if server_of(before.location) == server_of(remote.url) or before.credentials.parts == (HOOK,):
            given = _merge(unseal_credentials(before, sealer), given or NO_CREDENTIALS)
        elif given is None:
            raise StackdError(
                "source.credentials.elsewhere",
                f"cannot reuse the {' and the '.join(before.credentials.parts)} of source {before.name} on another host: "
                f"the stored login is for {server_of(before.location)}",
                hint="pass credentials for the new host, or --no-credentials",
            )
    if given is None:
        return None
    check_credentials(given, remote)
    return seal_credentials(given, request.name, sealer)


def _check_may_choose(view: View, source: Source, commit: str) -> None:
    """Raise Refused unless a commit other than the pending one may be approved."""
    if commit not in promotable_commits(view, source, view.now):
        rule = f", and {commit[:12]} has not passed {source.after} or is older than what runs" if source.after else ""
        raise Refused(
            "source.stale",
            f"source {source.name} has moved to another commit{rule}",
            hint="review the new commit and approve it",
        )
    if not view.supports(CHOSEN_COMMITS_LEVEL):
        hint = "upgrade all managers; `stackd node ls -o wide` shows their versions"
        raise Refused("cluster.upgrading", "not every manager can promote a chosen commit yet", hint=hint)


def _checked_interval(interval_ns: int) -> Duration:
    if interval_ns < SHORTEST_INTERVAL:
        raise Refused("source.interval.bad", "the poll interval must be at least 1 second", hint="--interval 30s")
    return Duration(interval_ns)


def _merge(known: Credentials, given: Credentials) -> Credentials:
    """Return `known` with its fields overridden by the non-empty fields of `given`."""
    overrides = {name: value for name, value in msgspec.structs.asdict(given).items() if value}
    return msgspec.structs.replace(known, **overrides)


def server_of(url: str) -> str:
    """Return the scheme, host and port of a repository URL, or "" for a local path."""
    if "://" in url:
        parts = urlsplit(url)
        return f"{parts.scheme}://{parts.netloc.rpartition('@')[2]}" if parts.netloc else ""
    return "" if url.startswith("/") else f"ssh://{url.partition(':')[0].rpartition('@')[2]}"
