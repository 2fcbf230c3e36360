"""Stacks that come to be because something is made for them by hand."""

from __future__ import annotations

from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Stack
from stackd.engine.state.values import Owner, Principal


def found_stack(draft: Draft, name: str, principal: Principal) -> None:
    """Make the stack, unless it is there, or "" for none."""
    if not name or name in draft.stacks:
        return
    draft.put(Stack(name=name, owner=Owner(), created_at=draft.now, updated_at=draft.now, version=draft.next_version))
    draft.event("stack.created", name, "made by hand", stack=name, principal=principal)
