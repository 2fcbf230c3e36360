"""Admission check that only admins change the secrets, configs and networks that the cluster file declares.

A command outlasts the file's value, so a deployer's would undo an admin's decision for good.
"""

from __future__ import annotations

from stackd.engine.admit.inputs import CreateFile, CreateNetwork, DeployRevision, Input, RelabelFile, RemoveObject, UpdateFile
from stackd.engine.admit.refusal import Refusal
from stackd.engine.state.declared_entries import declaration
from stackd.engine.state.draft import Draft, Savepoint
from stackd.engine.state.model import Config, Network, Secret
from stackd.engine.state.values import UserRole
from stackd.engine.state.view import TABLE_OF


def check_declared_objects(draft: Draft, name: str, given: Input, savepoint: Savepoint) -> None:
    """Raise Refusal if the user `name` is no admin, and has changed or adopted a declared object since `savepoint`."""
    if not isinstance(given, CreateFile | UpdateFile | RelabelFile | CreateNetwork | RemoveObject | DeployRevision):
        return
    user, owned = draft.users.get(name), dict(declaration(draft).owned)
    if not owned or (user is not None and user.role.within(getattr(given, "role", user.role)) is UserRole.ADMIN):
        return
    for row in (after or before for before, after in draft.changes_since(savepoint)):
        if isinstance(row, Secret | Config | Network) and (path := f"{TABLE_OF[type(row)]}.{row.name}") in owned:
            message = f"only an admin may change {path}, which the cluster file declares"
            raise Refusal("api.access.denied", message, "commit the change to the cluster file, or ask an admin to make it")
