"""Admission check of the host resources and privileges (host access) that a task spec requests, such as bind mounts and
devices.

Users with the deployer role and git sources are restricted by an allowlist. Admins, users of a manager's local socket and
directory sources are not, because they already control the hosts. A service keeps the permissions that it was submitted with,
so scaling and rolling back need none, and a changed allowlist applies only to later submissions. The `effects` module checks
the changes that leave the spec as it is.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterable

import msgspec

from stackd.engine.admit.inputs import Violation
from stackd.engine.admit.policy.held_access import admission_only_access, granted_specs
from stackd.engine.admit.refusal import Refusal
from stackd.engine.state.host_policy import (
    EVERYTHING,
    HOST,
    HOST_GRANTS,
    VARIABLE,
    HostAccess,
    cluster_allow_command,
    denied_access,
    host_access_of,
    is_within,
    normalize_entry,
    required_entry,
)
from stackd.engine.state.limited_access import limit_of
from stackd.engine.state.model import Service
from stackd.engine.state.releases.history import releases_of, rollback_targets
from stackd.engine.state.services.executor_choice import PER_NODE, chosen_executor
from stackd.engine.state.sources.previews import origin_of_source
from stackd.engine.state.values import SYSTEM, Principal, PrincipalKind, SourceKind, UserRole
from stackd.engine.state.values.source_previews import OVERLAY_HINT
from stackd.engine.state.view import View
from stackd.spec.stack import PROCESS, TaskSpec

ENTRIES_MAX = 100
"""Maximum number of entries in an allowlist of host paths and privileges: more than can be reviewed, yet small enough to send
with every task.
"""


class HostAccessChecker:
    """Checks whether a caller (`principal`), whose certificate has the given `role`, may use host resources and privileges such
    as bind mounts and devices.

    Violations are collected, and `check` reports them all at once.
    """

    def __init__(self, view: View, principal: Principal, role: UserRole = UserRole.ADMIN) -> None:
        self._view = view
        self._principal = principal
        user = view.users.get(principal.name)
        self._role = user.role.within(role) if user is not None else UserRole.VIEWER
        """Effective role of the caller, used only if the principal is a user."""
        self._violations: list[Violation] = []

    def grant(self, stack: str, name: str, spec: TaskSpec, present: Service | None, *, source: str = "") -> tuple[str, ...]:
        """Return the allowlist of host paths and privileges to store with the service `name`, and record a violation for
        everything in `spec` that the caller may not use.

        A stack deployed from a GitOps `source` gets that source's permissions, regardless of who plans the deployment. The spec
        of the existing service (`present`) was already accepted, possibly from an admin, so submitting it again is no
        violation.
        """
        principal = self._acting(source)
        if principal == SYSTEM:
            return self._granted_before(stack, spec, present)
        allowed = self._allowed(principal)
        if HOST in allowed:
            return EVERYTHING
        denied = [*denied_access(host_access_of(spec), allowed), *foreign_secrets(self._view, stack, spec, source)]
        denied += self._new_admission_only_access(spec, present)
        if spec.executor == PROCESS and not self._uses_node_files(present):
            denied.append(HostAccess("runs directly on the host, without an image", "x-stackd.executor"))
        if present is not None and self._has_same_spec(present, spec):
            granted_by_admin = HOST in present.allowed and not source
            return present.allowed if denied or granted_by_admin else allowed
        self._violations += [self._violation(principal, stack, name, access) for access in denied]
        return allowed

    def allowlist(self) -> tuple[str, ...]:
        """Return the allowlist of host paths and privileges that the caller being checked may use."""
        return self._allowed(self._principal)

    def require(self, subject: str, held: Iterable[HostAccess], *, stack: str = "", source: str = "") -> None:
        """Record a policy violation if the caller may not use one of the host resources or privileges in `held`. `subject` is
        the start of the error message.
        """
        principal = self._acting(source)
        for access in denied_access(held, self._allowed(principal))[:1]:
            violation = msgspec.structs.replace(self._violation(principal, stack, subject, access), key="")
            if violation not in self._violations:
                self._violations.append(violation)

    def is_unrestricted(self, source: str = "") -> bool:
        """Return True if the caller, or the git or directory `source` if one is given, may use all host resources and
        privileges.
        """
        return HOST in self._allowed(self._acting(source))

    @property
    def has_violations(self) -> bool:
        return bool(self._violations)

    def check(self) -> None:
        """Raise Refusal with all policy violations that were recorded so far, if there are any."""
        if self._violations:
            first, more = self._violations[0], len(self._violations) - 1
            message = f"{first.message} (and {more} more)" if more else first.message
            raise Refusal(first.code, message, first.hint, tuple(self._violations))

    def _acting(self, source: str) -> Principal:
        return Principal(kind=PrincipalKind.SOURCE, name=source) if source else self._principal

    def _granted_before(self, stack: str, spec: TaskSpec, present: Service | None) -> tuple[str, ...]:
        """Return the allowlist of host paths and privileges for a task spec that the automatic revert of a failed deployment
        restores. The revert grants nothing that the spec did not have before.
        """
        for one in granted_specs(self._view, present, previous=True) if present is not None else ():
            if msgspec.structs.replace(spec, force=one.spec.force) == one.spec:
                return one.allowed
        good = next(rollback_targets(self._view, releases_of(self._view, stack)), None)
        if good is None:
            return EVERYTHING
        allowed = HostAccessChecker(self._view, good.principal)._allowed(good.principal)
        return EVERYTHING if denied_access(host_access_of(spec), allowed) else allowed  # only an admin could have added it

    def _new_admission_only_access(self, spec: TaskSpec, present: Service | None) -> list[HostAccess]:
        """Return the privileges in `spec` that only managers check, such as joining a macvlan network. Leave out those that the
        existing service already had under a restricted allowlist.
        """
        specs = granted_specs(self._view, present) if present is not None else ()
        kept = {access for one in specs if HOST not in one.allowed for access in admission_only_access(self._view, one.spec)}
        return [access for access in admission_only_access(self._view, spec) if access not in kept]

    def _uses_node_files(self, present: Service | None) -> bool:
        """Return True if an existing service already runs its command directly on the host, without an image, on nodes that
        lack Docker.
        """
        specs = granted_specs(self._view, present) if present is not None else ()
        return any(chosen_executor(one.service, one.spec) in (PER_NODE, PROCESS) for one in specs)

    def _allowed(self, principal: Principal) -> tuple[str, ...]:
        """Return the allowlist of host paths and privileges that applies to a user or GitOps source."""
        match principal.kind:
            case PrincipalKind.CERTIFICATE if (limit := limit_of(self._view, principal)) is not None:
                return limit.allowed
            case PrincipalKind.CERTIFICATE:
                is_unrestricted = self._role is UserRole.ADMIN
            case PrincipalKind.SOURCE:
                source = self._view.sources.get(principal.name)
                if source is not None and source.allowed is not None:
                    return source.allowed
                is_unrestricted = source is not None and source.kind is SourceKind.DIRECTORY
            case _:
                is_unrestricted = True
        cluster = self._view.cluster
        return EVERYTHING if is_unrestricted or cluster is None else cluster.allowed

    def _has_same_spec(self, present: Service, spec: TaskSpec) -> bool:
        """Return True if the service already has this spec, ignoring the force-update counter."""
        row = self._view.specs.get(present.spec)
        return row is not None and msgspec.structs.replace(spec, force=row.spec.force) == row.spec

    def _violation(self, principal: Principal, stack: str, name: str, access: HostAccess) -> Violation:
        return Violation(
            code="policy.secret" if access.secret else "policy.path" if access.path else "policy.host",
            message=f"{name} {access.what}, which is not allowed for {self._describe_principal(principal)}",
            hint=self._hint(principal, access),
            stack=stack,
            key=f"services.{name.removeprefix(f'{stack}_')}.{access.key}",
        )

    def _describe_principal(self, principal: Principal) -> str:
        if principal.kind is PrincipalKind.SOURCE:
            return f'source "{principal.name}"'
        return f"{principal.name} ({self._role})"

    def _hint(self, principal: Principal, access: HostAccess) -> str:
        if principal.kind is PrincipalKind.SOURCE and origin_of_source(self._view, principal.name) is not None:
            return OVERLAY_HINT
        if access.secret:
            return (
                "create a shared secret with `stackd secret create` and use it with `external: true`, or ask an admin to "
                "deploy the stack"
            )
        entry = required_entry(access.path)
        if principal.kind is PrincipalKind.SOURCE:
            return source_allow_hint(self._view, principal.name, entry)
        if limit_of(self._view, principal) is not None:
            or_allow = "" if entry == HOST else f", or to add `--allow {shlex.quote(entry)}` to the user"
            return f"the user is limited to some stacks; ask an admin to make this change{or_allow}"
        if entry == HOST:
            return "ask an admin to make this change; the allowlist entry `host` would give all deployers root on all nodes"
        return f"ask an admin to allow it with `{cluster_allow_command([entry])}`, or to make this change"


def source_allow_hint(view: View, name: str, entry: str) -> str:
    """Return the way to allow a git source one more `entry`. Only that source gets `host`, and never the cluster."""
    source = view.sources.get(name)
    if source is not None and source.allowed is not None:
        kept = list(source.allowed)  # `--allow` replaces the list
    elif entry == HOST:
        inherited = view.cluster.allowed if view.cluster is not None else ()
        kept = [one for one in inherited if one.startswith(VARIABLE)]  # a variable that isn't named causes a warning
    else:
        return f"ask an admin to allow it with `{cluster_allow_command([entry])}`"
    options = " ".join(f"--allow {shlex.quote(one)}" for one in (*kept, entry))
    hint = f"ask an admin to run `stackd source update {name} {options}`"
    return f"{hint}; that {HOST_GRANTS}" if entry == HOST else hint


def foreign_secrets(view: View, stack: str, spec: TaskSpec, source: str = "") -> list[HostAccess]:
    """Return the secrets that a service of `stack` uses but that belong to a stack of another GitOps source.

    `source` is the stack's current or future owner. All manually deployed stacks count as one source, because any deployer may
    change all of them. Manually created secrets are shared by all stacks.
    """
    found, own = [], source or _source_of(view, stack) or ""
    for ref in spec.container.secrets:
        secret = view.secrets.get(ref.source)
        if secret is None or secret.stack in ("", stack):
            continue
        if _source_of(view, secret.stack) not in (own, None):  # None: the secret's stack is created by the same revision
            what = f'uses the secret "{secret.name}" of the stack "{secret.stack}"'
            found.append(HostAccess(what, "secrets", secret=secret.name))
    return found


def _source_of(view: View, stack: str) -> str | None:
    row = view.stacks.get(stack)
    return row.owner.source if row is not None else None


def update_allowlist(present: tuple[str, ...], allow: Iterable[str], disallow: Iterable[str]) -> tuple[str, ...]:
    """Return an allowlist of host paths and privileges with the entries in `disallow` removed and those in `allow` added.

    Raises Refusal if a removed entry is still covered by a broader one.
    """
    gone = validate_allowlist(disallow)
    kept = [entry for entry in present if entry not in gone]
    for entry in gone:
        if (wider := next((one for one in kept if one == HOST or is_within(entry, one)), None)) is not None:
            raise Refusal("cluster.allowed", f"cannot disallow {entry}: it is covered by {wider}", f"remove {wider} as well")
    return validate_allowlist((*kept, *allow))


def validate_allowlist(entries: Iterable[str]) -> tuple[str, ...]:
    """Normalize, deduplicate and sort an allowlist of host paths and privileges. Raises Refusal if an entry is invalid or there
    are too many.
    """
    try:
        found = tuple(sorted({normalize_entry(entry) for entry in entries}))
    except ValueError as error:
        hint = f'use an absolute path on the nodes, env:NAME for a variable, or "{HOST}" for everything'
        raise Refusal("cluster.allowed", str(error), hint) from error
    if len(found) > ENTRIES_MAX:
        raise Refusal("cluster.allowed", f"the allowlist has {len(found)} entries, but the limit is {ENTRIES_MAX}")
    return found
