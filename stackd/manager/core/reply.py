"""Conversion of the reply to a rejected state change into an API error."""

from __future__ import annotations

from stackd.base.errors import NotFound, Refused
from stackd.engine.admit.inputs import Applied, Rejected, Reply


def accepted(reply: Reply) -> Applied:
    """Return the reply of an applied command. Raises NotFound or Refused if the command was rejected."""
    match reply:
        case Applied():
            return reply
        case Rejected(code=code, message=message, hint=hint):
            kind = NotFound if code.endswith(".unknown") else Refused
            raise kind(code, message, hint=hint or None)
