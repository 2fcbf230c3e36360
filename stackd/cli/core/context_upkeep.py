"""Keeps a context working: announces its expiry, and follows the cluster's managers."""

from __future__ import annotations

import os
from collections.abc import Sequence
from pathlib import Path

from msgspec.structs import replace

from stackd.api.transport.contexts import SSH_DESTINATIONS_MAX, Context, lifetime, read_context, store_context
from stackd.api.views import WarningView
from stackd.base.errors import StackdError
from stackd.base.formatting import describe_expiry
from stackd.base.time import Instant
from stackd.engine.state.values.user_certificates import NOTICE_NS, is_expiry_near, renewal_command
from stackd.security.authority import roots_expiry
from stackd.security.identity import UserIdentity, read_certificate
from stackd.util.ssh import is_destination

FORMER_ADDRESSES_MAX = 5
"""Most unadvertised addresses that a context keeps. A user behind NAT or a tunnel may have entered them."""


def expiry_warning(context: Context, now: Instant, *, is_token: bool) -> WarningView | None:
    """Return a warning if the context's certificate or its root expires soon."""
    certificate, root_until = context.certificate.encode(), roots_expiry(context.roots.encode())
    until = read_certificate(certificate).not_after if certificate else root_until
    if until >= root_until:
        what = f"the root certificate in {_describe(context, is_token)} {describe_expiry(root_until, now)}"
        hint = "ask a cluster admin to run `stackd cluster ca rotate`, and then for a new one"
        return WarningView(message=what, hint=hint) if root_until - now < NOTICE_NS else None
    if not is_expiry_near(until, lifetime(certificate), now):
        return None
    what = f"{_describe(context, is_token)} {describe_expiry(until, now)}"
    return WarningView(message=what, hint=_renewal_hint(context, is_token))


def merged_managers(known: Sequence[str], advertised: Sequence[str], reached: str) -> tuple[str, ...]:
    """Return the addresses to try from now on: the one that has answered, the managers', and some that were known before."""
    first = [reached] if reached in (*known, *advertised) else []
    former = [one for one in known if one not in (reached, *advertised)][:FORMER_ADDRESSES_MAX]
    return tuple(dict.fromkeys((*first, *(one for one in known if one in advertised), *advertised, *former)))


def follow_managers(
    context: Context, path: Path | None, advertised: Sequence[str], reached: str, ssh: str = ""
) -> WarningView | None:
    """Write changed manager addresses to the context's file. Return a warning if it lacks some and can't be written.

    A context without a key is never written, because it is usually committed to git. The destination `ssh` has worked, and
    is tried first from now on.
    """
    managers = merged_managers(context.managers, advertised, reached)
    destinations = sorted(context.ssh, key=lambda destination: destination != ssh)
    changed = replace(context, managers=managers, ssh=tuple(destinations))
    if changed == context or _store(path, context, changed):
        return None
    missing = [one for one in advertised if one not in context.managers]
    if not missing or reached not in advertised:  # behind NAT, the advertised addresses are of no use
        return None
    what = f"{_describe(context, path is None)} lacks the managers at {', '.join(missing)}, and fails once the others are gone"
    return WarningView(message=what, hint=_renewal_hint(context, path is None))


def add_ssh_destination(context: Context, path: Path | None, destination: str) -> bool:
    """Let a context go through a further host if its others fail. Return False if that can't be stored."""
    if destination in context.ssh:
        return True
    if len(context.ssh) >= SSH_DESTINATIONS_MAX or not is_destination(destination):
        return False
    return _store(path, context, replace(context, ssh=(*context.ssh, destination)))


def unused_ssh_warning(context: Context, reached: str, ssh: str) -> WarningView | None:
    """Return a warning if a context that should go through ssh has reached a manager only without it."""
    if not context.ssh or ssh or not reached:
        return None
    message = f"ssh to {context.ssh[0]} leads to no manager, so the command connects directly to {reached}"
    return WarningView(message=message, hint=f"to skip ssh, run `stackd context add NAME FILE --force --address {reached}`")


def _store(path: Path | None, context: Context, changed: Context) -> bool:
    """Update a file that this user owns and has left writable, unless it was replaced meanwhile. Return False on failure."""
    if path is None or not context.key:
        return False
    try:
        path = path.resolve()
        if not path.is_file() or path.stat().st_uid != os.geteuid() or not path.stat().st_mode & 0o200:
            return False
        if read_context(path) == context:
            store_context(path, changed)
    except OSError, StackdError:
        return False
    return True


def _renewal_hint(context: Context, is_token: bool) -> str:
    certificate = context.certificate.encode()
    command = renewal_command(context.name, context.role, lifetime(certificate) if certificate else 0)
    identity = read_certificate(certificate).identity if certificate else None
    is_plain = isinstance(identity, UserIdentity) and not identity.is_limited
    options = "" if is_plain else " with the user's restrictions, which `stackd user ls` lists"
    return f"ask a cluster admin to run `{command}{' --token' if is_token else ''}`{options}"


def _describe(context: Context, is_token: bool) -> str:
    return f"the {'token' if is_token else 'context'} of user {context.name}"
