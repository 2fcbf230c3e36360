"""Says whether a user has agreed to the end of a service's mirror (design/mirrors). No I/O.

The consent is a note on the stack, and no part of its definition. So no rollback, revert or repair can bring it.
"""

from __future__ import annotations

from stackd.engine.state.model import Service
from stackd.engine.state.view import View


def may_unmirror(view: View, service: Service) -> bool:
    stack = view.stacks.get(service.stack)
    return stack is not None and service.name in stack.unmirrored
