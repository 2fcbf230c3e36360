"""Sources as people add, change, suspend and remove them.

What opens a repository is sealed here, before it is in any input, and opened by the manager that fetches.
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable
from typing import Protocol
from urllib.parse import urlsplit

import msgspec

from stackd.api.control import sources as api
from stackd.api.rpc.method import Caller, Empty
from stackd.api.rpc.router import answers
from stackd.api.views import SourceView
from stackd.base.errors import NotFound, Refused, StackdError
from stackd.base.ids import BlobDigest
from stackd.base.records import decoder, encode
from stackd.base.time import SECOND, Duration
from stackd.engine.admit.inputs import ApproveSource, Input, PutSource, RemoveSource, RemoveStack, SuspendSource
from stackd.engine.state.model import Source
from stackd.engine.state.values import SealedCredentials, SourceKind
from stackd.engine.state.view import View
from stackd.gitops.credentials import HOOK, NO_CREDENTIALS, Credentials, check_credentials
from stackd.gitops.remote import Remote, checked_path, checked_ref, checked_remote
from stackd.gitops.signatures import checked_signers
from stackd.manager.core.interfaces import FileKeeper, SecretKeeper

SHORTEST_INTERVAL = Duration(1 * SECOND)

_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,62}")
"""Also the name of a folder."""

_read_credentials = decoder(Credentials)


class Opener(Protocol):
    """What opening credentials needs of the cluster's keys."""

    def open_blob(self, sealed: bytes, digest: BlobDigest) -> bytes: ...


def sealed_credentials(credentials: Credentials, source: str, keeper: SecretKeeper) -> SealedCredentials | None:
    if not credentials.parts:
        return None
    return SealedCredentials(sealed=keeper.seal_blob(encode(credentials), _seal_of(source)), parts=credentials.parts)


def opened_credentials(source: Source, keys: Opener) -> Credentials:
    """Raises StackdError("security.seal.broken")."""
    if source.credentials is None:
        return NO_CREDENTIALS
    opened: Credentials = _read_credentials.decode(keys.open_blob(source.credentials.sealed, _seal_of(source.name)))
    return opened


def _seal_of(source: str) -> BlobDigest:
    """What is sealed for one source opens for no other, and is no secret of a stack."""
    return BlobDigest(f"credentials of source {source}")


class SourceDesk:
    """Answers the calls of `api.control.sources`. `views` are the sources as people see them."""

    def __init__(
        self,
        view: Callable[[], View],
        views: Callable[[], tuple[SourceView, ...]],
        carry_out: Callable[..., Awaitable[None]],
        keeper: FileKeeper,
    ) -> None:
        self._view = view
        self._views = views
        self._carry_out = carry_out
        self._keeper = keeper

    @answers(api.SOURCES)
    async def sources(self, request: Empty, caller: Caller) -> api.SourcesView:
        return api.SourcesView(items=self._views())

    @answers(api.PUT_SOURCE)
    async def put_source(self, request: api.PutSourceRequest, caller: Caller) -> SourceView:
        """Raises StackdError `source.*` for what can't be followed."""
        before = None if request.new else self._source(request.name)
        if not _NAME.fullmatch(request.name):
            raise Refused("source.name.bad", f'"{request.name}" can\'t name a source', hint="use letters, digits, - _ and .")
        if request.git is None and (before is None or before.kind is not SourceKind.GIT):
            hint = "name it with --git URL; a directory is named with `stackd up DIR` on the node that has it"
            raise Refused("source.git.needed", "this needs a git repository", hint=hint)
        base = before or Source(name=request.name, kind=SourceKind.GIT, location="")
        remote = checked_remote(base.location if request.git is None else request.git, allow_local=not caller.address)
        source = msgspec.structs.replace(
            base,
            kind=SourceKind.GIT,
            node="",
            location=remote.url,
            ref=base.ref if request.ref is None else checked_ref(request.ref),
            path=base.path if request.path is None else checked_path(request.path),
            interval_ns=base.interval_ns if request.interval_ns is None else _checked_interval(request.interval_ns),
            allowed=None if request.default_allowed else base.allowed if request.allowed is None else request.allowed,
            credentials=self._credentials(request, before, remote),
            needs_approval=base.needs_approval if request.needs_approval is None else request.needs_approval,
            signers=base.signers if request.signers is None else checked_signers(request.signers),
            reverts=base.reverts if request.reverts is None else request.reverts,
        )
        await self._carry_out(PutSource(source=source, principal=caller.principal, new=request.new, with_credentials=True))
        return self._shown(request.name)

    def _credentials(self, request: api.PutSourceRequest, before: Source | None, remote: Remote) -> SealedCredentials | None:
        """Those of before, with the parts that are given in place of theirs. They don't follow a source to another host."""
        given = request.credentials
        if before is not None and before.credentials is not None and given != NO_CREDENTIALS:
            if _server(before.location) == _server(remote.url) or before.credentials.parts == (HOOK,):
                given = _joined(opened_credentials(before, self._keeper), given or NO_CREDENTIALS)
            elif given is None:
                raise StackdError(
                    "source.credentials.elsewhere",
                    f"the {' and the '.join(before.credentials.parts)} of {before.name} is for {_server(before.location)}",
                    hint="give those of the other host, or --no-credentials",
                )
        if given is None:
            return None
        check_credentials(given, remote)
        return sealed_credentials(given, request.name, self._keeper)

    @answers(api.REMOVE_SOURCE)
    async def remove_source(self, request: api.RemoveSourceRequest, caller: Caller) -> Empty:
        stacks = [stack.name for stack in self._view().stacks.values() if stack.owner.source == request.name]
        commands: list[Input] = [RemoveSource(name=request.name, principal=caller.principal)]
        if request.with_stacks:
            commands += [RemoveStack(name=stack, principal=caller.principal) for stack in stacks]
        await self._carry_out(*commands)
        return Empty()

    @answers(api.SUSPEND_SOURCE)
    async def suspend_source(self, request: api.SuspendSourceRequest, caller: Caller) -> SourceView:
        command = SuspendSource(
            name=request.name, principal=caller.principal, reason=request.reason, span_ns=Duration(request.span_ns)
        )
        await self._carry_out(command)
        return self._shown(request.name)

    @answers(api.RESUME_SOURCE)
    async def resume_source(self, request: api.ResumeSourceRequest, caller: Caller) -> SourceView:
        await self._carry_out(SuspendSource(name=request.name, principal=caller.principal, resume=True))
        return self._shown(request.name)

    @answers(api.APPROVE_SOURCE)
    async def approve_source(self, request: api.ApproveSourceRequest, caller: Caller) -> SourceView:
        """Raises Refused("source.stale") if the source has another commit by now than the one that somebody has looked at."""
        status = self._view().source_statuses.get(self._source(request.name).name)
        if status is None or status.seen != request.commit:
            raise Refused("source.stale", f"{request.name} has another commit by now", hint="look at it, and approve that one")
        await self._carry_out(
            ApproveSource(name=request.name, commit=request.commit, principal=caller.principal, at_once=request.at_once)
        )
        return self._shown(request.name)

    def _source(self, name: str) -> Source:
        if (source := self._view().sources.get(name)) is None:
            raise NotFound("source.not_found", f'there is no source "{name}"', hint="`stackd source ls` lists them")
        return source

    def _shown(self, name: str) -> SourceView:
        found = next((one for one in self._views() if one.name == name), None)
        if found is None:
            raise NotFound("source.not_found", f'somebody has removed the source "{name}" meanwhile')
        return found


def _checked_interval(interval_ns: int) -> Duration:
    if interval_ns < SHORTEST_INTERVAL:
        raise Refused("source.interval.bad", "a repository is looked at once a second at most", hint="--interval 30s")
    return Duration(interval_ns)


def _joined(known: Credentials, given: Credentials) -> Credentials:
    """`known`, but for the parts that are given."""
    said = {name: value for name, value in msgspec.structs.asdict(given).items() if value}
    return msgspec.structs.replace(known, **said)


def _server(url: str) -> str:
    """Who answers there: how it is reached, host and port; "" for this host."""
    if "://" in url:
        parts = urlsplit(url)
        return f"{parts.scheme}://{parts.netloc.rpartition('@')[2]}" if parts.netloc else ""
    return "" if url.startswith("/") else f"ssh://{url.partition(':')[0].rpartition('@')[2]}"
