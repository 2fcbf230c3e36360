"""Checks a request to add or update a git source, from an RPC or from the cluster file.

Repository credentials are encrypted before they are submitted for storage, and are decrypted by the manager that fetches.
"""

from __future__ import annotations

import re
from urllib.parse import urlsplit

import msgspec

from stackd.api.control import sources as api
from stackd.base.errors import Refused, StackdError
from stackd.base.time import SECOND, Duration
from stackd.engine.state.model import Source
from stackd.engine.state.values import SealedCredentials, SourceKind
from stackd.gitops.git.credentials import HOOK, NO_CREDENTIALS, Credentials, check_credentials
from stackd.gitops.git.remote import Remote, validate_path, validate_remote
from stackd.gitops.git.signatures import validate_signers
from stackd.gitops.git.tag_selector import validate_source_ref
from stackd.manager.core.interfaces import BlobSealer
from stackd.manager.core.source_secrets import seal_credentials, unseal_credentials
from stackd.spec.named_environment import NamedEnvironment

SHORTEST_INTERVAL = Duration(1 * SECOND)

_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,62}")
"""Valid names of git sources. A name is also used as a directory name."""


def check_source_name(name: str) -> None:
    if not _NAME.fullmatch(name):
        raise Refused("source.name.bad", f'invalid source name "{name}"', hint="use letters, digits, - _ and .")


def updated_source(request: api.PutSourceRequest, before: Source | None, sealer: BlobSealer, *, allow_local: bool) -> Source:
    """Check a request, and return the source `before` with its changes. Raises StackdError with source.*."""
    check_source_name(request.name)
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
