"""Implicit creation of a stack when a service, network, config or secret is manually created in it."""

from __future__ import annotations

from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Stack
from stackd.engine.state.values import Owner, Principal


def ensure_stack(draft: Draft, name: str, principal: Principal) -> None:
    """Create the stack if it does not exist. An empty name means no stack."""
    if not name or name in draft.stacks:
        return
    draft.put(Stack(name=name, owner=Owner(), created_at=draft.now, updated_at=draft.now, version=draft.next_version))
    draft.event("stack.created", name, "created manually", stack=name, principal=principal)
