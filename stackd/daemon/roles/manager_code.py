"""Helpers that refer to the manager role without importing it, so that workers don't load its code."""

from __future__ import annotations

from typing import TYPE_CHECKING, TypeGuard

from stackd.daemon.roles.base import ALONE, MANAGER, Role
from stackd.util.imports import import_in_thread

if TYPE_CHECKING:
    from stackd.daemon.roles.manager import ManagerRole


def is_manager(role: Role | None) -> TypeGuard[ManagerRole]:
    """Return True if `role` is that of a running manager. Unlike `isinstance`, this doesn't import the manager modules."""
    return role is not None and role.state in (ALONE, MANAGER)


async def load_manager_code() -> None:
    """Import the code that only managers run."""
    await import_in_thread("stackd.daemon.roles.manager")
