"""Admission checks for the objects that only admins change: those of the cluster file, and the secrets that settings use.

A command outlasts the file's value, so a deployer's would undo an admin's decision for good. A secret of the settings decides
where alerts go, or which DNS account proves a host name.
"""

from __future__ import annotations

from stackd.engine.admit.inputs import (
    CommandWithRole,
    CreateFile,
    CreateNetwork,
    DeployRevision,
    Input,
    RelabelFile,
    RemoveObject,
    UpdateFile,
)
from stackd.engine.admit.refusal import Refusal
from stackd.engine.state.draft import Draft, Savepoint
from stackd.engine.state.model import Config, Network, Secret
from stackd.engine.state.sources.cluster_file_entries import declaration
from stackd.engine.state.sources.ownership import secrets_of_settings
from stackd.engine.state.values import Principal, PrincipalKind, UserRole
from stackd.engine.state.view import TABLE_OF


def check_admin_objects(draft: Draft, principal: Principal, given: Input, savepoint: Savepoint) -> None:
    """Raise Refusal if a source, or a user who is no admin, has changed one of these objects since `savepoint`."""
    if principal.kind is PrincipalKind.SOURCE:
        _check_secrets_of_settings(draft, savepoint, is_source=True)
    elif principal.kind is PrincipalKind.CERTIFICATE and not _is_admin(draft, principal.name, given):
        _check_declared_objects(draft, given, savepoint)
        _check_secrets_of_settings(draft, savepoint, is_source=False)


def _is_admin(draft: Draft, name: str, given: Input) -> bool:
    """Return True if a user is an admin, and hasn't sent the command with the certificate of a lower role."""
    user = draft.users.get(name)
    if user is None or user.role is not UserRole.ADMIN:
        return False
    return not isinstance(given, CommandWithRole) or given.role is UserRole.ADMIN


def _check_declared_objects(draft: Draft, given: Input, savepoint: Savepoint) -> None:
    if not isinstance(given, CreateFile | UpdateFile | RelabelFile | CreateNetwork | RemoveObject | DeployRevision):
        return
    owned = dict(declaration(draft).owned)
    if not owned:
        return
    for row in (after or before for before, after in draft.changes_since(savepoint)):
        if isinstance(row, Secret | Config | Network) and (path := f"{TABLE_OF[type(row)]}.{row.name}") in owned:
            message = f"only an admin may change {path}, which the cluster file declares"
            raise Refusal("api.access.denied", message, "commit the change to the cluster file, or ask an admin to make it")


def _check_secrets_of_settings(draft: Draft, savepoint: Savepoint, *, is_source: bool) -> None:
    uses = secrets_of_settings(draft)
    if not uses:
        return
    for before, after in draft.changes_since(savepoint):
        secret = before or after
        if not isinstance(secret, Secret) or secret.name not in uses:
            continue
        if is_source and before is not None and secret.stack:
            continue  # an admin has chosen a secret that the repository defines
        settings = " and ".join(uses[secret.name])
        message = f'only an admin may change or remove the secret "{secret.name}": the cluster uses it for {settings}'
        raise Refusal("api.access.denied", message, "ask an admin to make the change, or use another name")
