"""The engine's commands for the dashboard's sign-ins."""

from __future__ import annotations

from typing import ClassVar

from stackd.base.records import Record
from stackd.engine.state.model.sign_ins import SIGN_INS_LEVEL, SignIn
from stackd.engine.state.values import Principal


class CreateSignIn(Record):
    """Command to store a one-time link."""

    needs_level: ClassVar[int] = SIGN_INS_LEVEL

    link: SignIn
    principal: Principal


class UseSignIn(Record):
    """Command to turn a link into a session, for the browser at `address`."""

    needs_level: ClassVar[int] = SIGN_INS_LEVEL

    id: str
    cookie_digest: bytes
    principal: Principal
    address: str = ""


class RevokeSignIns(Record):
    """Command to delete links and sessions. Those that no longer exist are ignored."""

    needs_level: ClassVar[int] = SIGN_INS_LEVEL

    ids: tuple[str, ...]
    principal: Principal


SignInInput = CreateSignIn | UseSignIn | RevokeSignIns
