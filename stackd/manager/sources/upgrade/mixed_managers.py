"""Holds back what a leader that still runs stackd 1.6 would read differently, and so would deploy again. No I/O.

Delete this module, and the `defaults` fields that it reads, once a cluster no longer rolls from 1.6.
"""

from __future__ import annotations

from stackd.base.levels import FEATURE_LEVEL
from stackd.engine.state.values import Role
from stackd.engine.state.view import View
from stackd.gitops.snapshot import SourceSnapshot
from stackd.spec.compose.keys import RESTART_NO
from stackd.spec.load import LoadedStack

_SAFE_LINE = "1.3"
"""The value of `defaults` with which 1.6 reads a stack as this release does."""


def may_get_older_leader(view: View) -> bool:
    """Return True while an upgrade of the managers is under way. A sole manager raises its level as soon as it starts."""
    return not view.supports(FEATURE_LEVEL) and sum(node.role is Role.MANAGER for node in view.nodes.values()) > 1


def stacks_read_alike(snapshot: SourceSnapshot) -> set[str]:
    """Return the stacks of a commit that both releases read in the same way."""
    return {stack.spec.name for stack in snapshot.stacks if _has_safe_line(snapshot, stack) and not _has_restart_no(stack)}


def _has_restart_no(stack: LoadedStack) -> bool:
    return any(key.name == RESTART_NO.name for service in stack.spec.services for key in service.compose_keys)


def _has_safe_line(snapshot: SourceSnapshot, stack: LoadedStack) -> bool:
    inherited = snapshot.settings.rules_for(stack.spec.name, stack.file).defaults
    return all((line or inherited) == _SAFE_LINE for line in stack.defaults)
