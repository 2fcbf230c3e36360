"""Admission of changes to remote users: their role, their limit to some stacks, and their OIDC login."""

from __future__ import annotations

import re
from collections.abc import Sequence

from msgspec.structs import replace

from stackd.engine.admit.commands.access.environment_keys import unbind_removed
from stackd.engine.admit.commands.access.sign_ins import end_invitations, end_sign_ins
from stackd.engine.admit.inputs import Applied, PutUser, RemoveUser, ReportUserCertificate
from stackd.engine.admit.policy.host_policy import validate_allowlist
from stackd.engine.admit.refusal import Refusal
from stackd.engine.state.draft import Draft
from stackd.engine.state.host_policy import format_allowlist
from stackd.engine.state.model import User
from stackd.engine.state.values import UserRole
from stackd.engine.state.values.user_limits import OidcBinding, StackLimit, is_secure_url
from stackd.spec.nodes import shortened

ENTRIES_MAX = 100
"""Maximum number of a user's stack patterns, host name patterns or claims."""

_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._@-]{0,63}")
_STACK_PATTERN = re.compile(r"[A-Za-z0-9*][A-Za-z0-9._*-]{0,62}")
_HOST_PATTERN = re.compile(r"(?=.{1,253}$)[a-z0-9*-]{1,63}(\.[a-z0-9*-]{1,63})*")
_CLAIM_NAME = re.compile(r"[!-~]{1,200}")
_CLAIM_VALUE_LENGTH = 1000

_COMMON_CLAIMS = ("iss", "aud", "exp", "nbf", "iat", "jti")
"""The standard OIDC token claims, which do not identify the repository or CI job that a token was issued to."""


def put_user(draft: Draft, given: PutUser) -> Applied:
    """Add a remote user, or change an existing user's role, permitted stacks or OIDC login."""
    if not _NAME.fullmatch(given.name):
        raise Refusal("cluster.user.name", f'invalid user name "{given.name}"', "use up to 64 letters, digits and . _ @ -")
    present = draft.users.get(given.name)
    _check_restrictions(given, present)
    limit = given.limit and _validated_limit(given.limit)
    oidc = given.oidc and _validated_binding(given.oidc)
    if oidc is not None and oidc.missing_claim and (present is None or present.oidc != oidc):
        message = f"cannot add {given.name}: anybody can get tokens with these claims from {oidc.issuer}"
        raise Refusal("cluster.user.oidc", message, f"name your repository or its owner: `--claim {oidc.missing_claim}=VALUE`")
    if present is not None and (present.role, present.limit, present.oidc) == (given.role, limit, oidc):
        issued = "certificate" if oidc is None else "context"
        draft.event("cluster.user", given.name, f"issued another {issued} with the role {given.role}")
        return Applied(changed=True, version=present.version)
    user = present or User(name=given.name, role=given.role, created_at=draft.now)
    if present is None or (oidc is not None and present.oidc != oidc):  # a new way to log in revokes the earlier credentials
        # The version makes the generation unique if the time hasn't advanced, and the time does so after a restore.
        user = replace(user, generation=draft.now + draft.next_version, certificate=None)
        end_sign_ins(draft, "the user logs in differently now", user=given.name)
    user = replace(user, role=given.role, limit=limit, oidc=oidc, version=draft.next_version)
    draft.put(user)
    if user.role is not UserRole.ADMIN:
        end_invitations(draft, user.name)
    draft.event("cluster.user", given.name, f"granted {_describe_rights(user)}", principal=given.principal)
    return Applied(changed=True, version=draft.next_version)


def record_certificate(draft: Draft, given: ReportUserCertificate) -> Applied:
    user = draft.users.get(given.name)
    if user is None or user.version != given.version:
        return Applied(changed=False, version=given.version)
    draft.put(replace(user, certificate=given.certificate))
    return Applied(changed=True, version=user.version)


def remove_user(draft: Draft, given: RemoveUser) -> Applied:
    """Remove a remote user, which revokes all of the user's certificates and sign-ins."""
    if given.name not in draft.users:
        raise Refusal("cluster.user.unknown", f'no user named "{given.name}"', "run `stackd user ls` to list the users")
    draft.delete(User, given.name)
    unbind_removed(draft)
    end_sign_ins(draft, "the user was removed", user=given.name)
    end_invitations(draft, given.name)
    draft.event("cluster.user", given.name, "removed", principal=given.principal)
    return Applied(changed=True, version=draft.next_version)


def _check_restrictions(given: PutUser, present: User | None) -> None:
    """Raise Refusal if a user's stack limit or OIDC login can't be enforced for the role, or if the update omits one that the
    user has.
    """
    if given.role is UserRole.ADMIN and (given.limit or given.oidc):
        message = "an admin cannot have --stacks or --issuer, because an admin can issue any certificate"
        raise Refusal("cluster.user.limit", message, "use the role deployer or viewer")
    if given.role is UserRole.VIEWER and given.limit is not None and given.limit.may_exec:
        message = f"the viewer {given.name} cannot have --exec, because a command in a task can change its data"
        raise Refusal("cluster.user.limit", message, "use the role deployer")
    remove = f"or remove the user first with `stackd user rm {given.name}`"
    if present is not None and present.limit is not None and given.limit is None:
        message = f"user {given.name} is limited to the stacks {present.limit}"
        raise Refusal("cluster.user.limit", message, f"repeat --stacks, {remove}")
    if present is not None and present.oidc is not None and given.oidc is None:
        message = f"user {given.name} logs in with tokens of {present.oidc.issuer}"
        raise Refusal("cluster.user.oidc", message, f"repeat --issuer and --claim, {remove}")


def _validated_limit(limit: StackLimit) -> StackLimit:
    if not limit.stacks:
        raise Refusal("cluster.user.limit", "the list of stacks is empty", "name at least one stack in --stacks")
    allowed = validate_allowlist(limit.allowed)
    if (entry := next((one for one in allowed if one == "/" or not one.startswith("/")), None)) is not None:
        message = f'cannot allow "{entry}" for a user who is limited to some stacks'
        raise Refusal("cluster.user.limit", message, "allow only the directories of the user's stacks, such as /srv/shop")
    return replace(
        limit,
        stacks=_patterns("stack", limit.stacks, _STACK_PATTERN, "shop-pr-*"),
        hosts=_patterns("host name", [host.lower() for host in limit.hosts], _HOST_PATTERN, "*.preview.example.com"),
        allowed=allowed,
    )


def _patterns(kind: str, patterns: Sequence[str], form: re.Pattern[str], example: str) -> tuple[str, ...]:
    if len(patterns) > ENTRIES_MAX:
        raise Refusal("cluster.user.limit", f"a user can have at most {ENTRIES_MAX} {kind} patterns, not {len(patterns)}")
    for pattern in patterns:
        if not form.fullmatch(pattern):
            hint = f"use a {kind} in which * stands for any text, such as {example}"
            raise Refusal("cluster.user.limit", f"invalid {kind} pattern {shortened(pattern)!r}", hint)
    return tuple(sorted(set(patterns)))


def _validated_binding(binding: OidcBinding) -> OidcBinding:
    if not is_secure_url(binding.issuer) or not set("?#").isdisjoint(binding.issuer):
        hint = "use the https URL in the tokens' `iss` claim, such as https://token.actions.githubusercontent.com"
        raise Refusal("cluster.user.oidc", f"invalid issuer {shortened(binding.issuer)!r}", hint)
    hint = "name the repository, for example with `--claim repository_id=4711`"
    if not binding.claims:
        raise Refusal("cluster.user.oidc", "an issuer needs at least one claim, or all of its users could log in", hint)
    if len(binding.claims) > ENTRIES_MAX:
        raise Refusal("cluster.user.oidc", f"a user can have at most {ENTRIES_MAX} claims, not {len(binding.claims)}")
    names = [name for name, _ in binding.claims]
    for name, value in binding.claims:
        if not (_CLAIM_NAME.fullmatch(name) and value.isprintable() and 0 < len(value) <= _CLAIM_VALUE_LENGTH):
            raise Refusal("cluster.user.oidc", f"invalid claim {shortened(f'{name}={value}')!r}", hint)
        if name in _COMMON_CLAIMS:
            raise Refusal("cluster.user.oidc", f'the claim "{name}" is a standard claim that does not identify a CI job', hint)
        if names.count(name) > 1:
            raise Refusal(
                "cluster.user.oidc", f'the claim "{name}" is given twice', "create a separate user for each value of the claim"
            )
    return replace(binding, claims=tuple(sorted(binding.claims)))


def _describe_rights(user: User) -> str:
    parts = [f"the role {user.role}"]
    if (limit := user.limit) is not None:
        parts.append(f"stacks: {limit}")
        parts += [f"host names: {', '.join(limit.hosts)}"] if limit.hosts else []
        parts += [f"host paths: {format_allowlist(limit.allowed)}"] if limit.allowed else []
        parts += ["may use encrypted files"] if limit.decrypts else []
        parts += ["may run commands in the stacks, and so read their secrets and data"] if limit.may_exec else []
    if (oidc := user.oidc) is not None:
        parts.append(f"login: {oidc.issuer} with {', '.join(map('='.join, oidc.claims))}")
    return "; ".join(parts)
