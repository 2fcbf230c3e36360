"""The RPC method of `stackd image outdated`."""

from __future__ import annotations

from stackd.api.rpc.method import Message, Unary, methods_in
from stackd.api.rpc.scope import Scope, Targets
from stackd.api.views import View
from stackd.engine.state.values import UserRole

MOVED, CURRENT, UNKNOWN = "moved", "current", "unknown"


class TagCheckView(View, frozen=True, kw_only=True):
    """The result of checking whether some `services` of one stack run the image that their tag names now.

    - `state`: moved | current | unknown.
    - `is_base`: their images were built from the tag.
    - `command`: deploys the image of a moved tag.
    - `reason`: why the state is unknown. `code` is set too if a lookup has failed.
    """

    stack: str
    image: str
    services: tuple[str, ...]
    state: str
    is_base: bool = False
    command: str = ""
    reason: str = ""
    code: str = ""


class TagChecks(Message, frozen=True, kw_only=True):
    items: tuple[TagCheckView, ...]


class CheckTagsRequest(Message, frozen=True, kw_only=True):
    """Request to look up the deployed tags of some `stacks` now, or those of all that the caller may see."""

    stacks: tuple[str, ...] = ()


CHECK_TAGS = Unary(
    "Control.CheckTags",
    CheckTagsRequest,
    TagChecks,
    needs=UserRole.VIEWER,
    timeout_seconds=300.0,
    scope=Scope(lambda request: Targets(stacks=request.stacks), filtered=True),
)

TAG_CHECK_METHODS = methods_in(globals())
