"""Takes the place of the dashboard's listener on a node without `--ui-addr`, so that the dashboard's code isn't loaded."""

from __future__ import annotations

from contextlib import AbstractAsyncContextManager, nullcontext

from stackd.api.node import INVITE, Invitation, InviteRequest
from stackd.api.rpc.method import Caller
from stackd.api.rpc.router import handles
from stackd.base.errors import Refused


class NoDashboard:
    """Has the interface of `DashboardListener`, but listens nowhere and refuses to create sign-in links."""

    @handles(INVITE)
    async def invite(self, request: InviteRequest, caller: Caller) -> Invitation:
        raise not_served()

    def serving(self) -> AbstractAsyncContextManager[None]:
        return nullcontext()


def not_served() -> Refused:
    """Return the error for a sign-in link to a dashboard that the node doesn't serve."""
    hint = "start the daemon with `--ui-addr HOST:PORT`, or run `stackd ui` to open the dashboard locally"
    return Refused("daemon.ui.none", "this node does not serve the dashboard remotely", hint=hint)
