"""Admission of the dashboard's sign-ins. Their number is bounded, and none outlives its user."""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import replace

from stackd.base.time import after
from stackd.engine.admit.inputs import Applied, CreateSignIn, RevokeSignIns, UseSignIn
from stackd.engine.admit.refusal import Refusal
from stackd.engine.state.draft import Draft
from stackd.engine.state.model.sign_ins import SignIn
from stackd.engine.state.values import Principal, PrincipalKind, UserRole

PER_USER_MAX = 100
"""Maximum number of links and sessions of one user. A new one replaces an unused link, or else the oldest session."""

SIGN_INS_MAX = 5_000
"""Maximum number in a cluster, all of which can be deleted in one log entry."""


def create_sign_in(draft: Draft, given: CreateSignIn) -> Applied:
    """Store a link, and delete the sign-ins that have expired."""
    link, sender = given.link, given.principal
    if (user := draft.users.get(link.user)) is None or user.generation != link.generation:
        raise Refusal("cluster.user.unknown", f"user {link.user} was removed while the request was waiting")
    if sender.kind is PrincipalKind.CERTIFICATE and sender.name != link.user:
        inviter = draft.users.get(sender.name)
        if inviter is None or inviter.role is not UserRole.ADMIN:
            raise Refusal("api.access.denied", f"user {sender.name} lost the role admin while the request was waiting")
    for expired in [one for one in draft.sign_ins.values() if one.until <= draft.now]:
        draft.delete(SignIn, expired.id)
    if len(own := [one for one in draft.sign_ins.values() if one.user == link.user]) >= PER_USER_MAX:
        _revoke(draft, [min(own, key=lambda one: (one.used_at, one.until))], f"a user can have at most {PER_USER_MAX}")
    if len(draft.sign_ins) >= SIGN_INS_MAX:
        message = f"cannot create a link for {link.user}: the cluster has {SIGN_INS_MAX} sign-ins"
        raise Refusal("dashboard.sign_in.limit", message, "end some with `stackd ui revoke`")
    draft.put(link)
    draft.event("dashboard.link", link.user, f"sign-in link {link.id} created")
    return Applied(changed=True, version=draft.next_version)


def use_sign_in(draft: Draft, given: UseSignIn) -> Applied:
    """Start the session of a link whose code the sender has checked. Of two concurrent uses, only the first succeeds."""
    link = draft.sign_ins.get(given.id)
    if link is None or link.used_at or link.until <= draft.now:
        raise Refusal("dashboard.sign_in.unknown", "this link has expired or was already used")
    until = min(filter(None, (after(draft.now, link.stay_ns), link.not_after)))
    draft.put(replace(link, digest=given.cookie_digest, used_at=draft.now, until=until, address=given.address))
    draft.event("dashboard.signed_in", link.user, f"signed in with the link {link.id}")
    return Applied(changed=True, version=draft.next_version)


def revoke_sign_ins(draft: Draft, given: RevokeSignIns) -> Applied:
    return Applied(changed=_revoke(draft, filter(None, map(draft.sign_ins.get, given.ids))), version=draft.next_version)


def end_sign_ins(draft: Draft, reason: str, *, user: str = "") -> None:
    """Delete the sign-ins of one user, or of all."""
    _revoke(draft, (one for one in draft.sign_ins.values() if user in ("", one.user)), reason)


def end_invitations(draft: Draft, inviter: str) -> None:
    """Delete the sign-ins that a former admin has created for others, and could have opened too."""
    creator = Principal(kind=PrincipalKind.CERTIFICATE, name=inviter)
    found = (one for one in draft.sign_ins.values() if one.created_by == creator and one.user != inviter)
    _revoke(draft, found, f"created by {inviter}, who is no longer an admin")


def _revoke(draft: Draft, sign_ins: Iterable[SignIn], reason: str = "") -> bool:
    """Delete sign-ins with one event, and return True if there were any."""
    if not (found := list(sign_ins)):
        return False
    for one in found:
        draft.delete(SignIn, one.id)
    subject = found[0].user if len({one.user for one in found}) == 1 else "cluster"
    what = f"sign-in {found[0].id}" if len(found) == 1 else f"{len(found)} sign-ins"
    draft.event("dashboard.revoked", subject, f"{what} revoked" + (f": {reason}" if reason else ""))
    return True
