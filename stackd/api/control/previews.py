"""Control service methods for the previews that a source gives its pull requests."""

from __future__ import annotations

from stackd.api.control.applications import ApplicationState
from stackd.api.rpc.method import Message, Unary, methods_in
from stackd.api.views import View, WarningView
from stackd.engine.state.values import UserRole


class PreviewsRequest(Message, frozen=True, kw_only=True):
    source: str


class SetPreviewsRequest(Message, frozen=True, kw_only=True):
    """Request to turn previews on or `off`. None keeps a setting, and `dry_run` only checks them and tries the forge."""

    source: str
    off: bool = False
    dry_run: bool = False
    hosts: tuple[str, ...] | None = None
    environment: str | None = None
    key: str | None = None
    max_count: int | None = None
    memory_bytes: int | None = None
    registries: tuple[str, ...] | None = None
    certificate: str | None = None
    forge: str | None = None
    token: str | None = None

    def __repr__(self) -> str:
        return f"SetPreviewsRequest(source={self.source!r})"


class PullRequestPreview(View, frozen=True, kw_only=True):
    """The preview of one pull request. `source` deploys it, and `commands` show its logs or let it go on."""

    number: int
    source: str
    branch: str
    commit: str
    state: ApplicationState
    stacks: tuple[str, ...]
    urls: tuple[str, ...]
    problems: tuple[str, ...]
    commands: tuple[str, ...]
    failed_services: tuple[str, ...] = ()
    served_commits: tuple[tuple[str, str], ...] = ()
    """Each of the `urls` at which something runs, with the commit of that."""


class PreviewsView(View, frozen=True, kw_only=True):
    """A source's previews and their settings. They are off if there are no `hosts`. `error` is the forge's."""

    source: str
    hosts: tuple[str, ...] = ()
    environment: str = ""
    key: str = ""
    max_count: int = 0
    memory_bytes: int = 0
    registries: tuple[str, ...] = ()
    certificate: str = ""
    error: str = ""
    previews: tuple[PullRequestPreview, ...] = ()
    warnings: tuple[WarningView, ...] = ()
    """The result of the check of a new token."""


PREVIEWS = Unary("Control.Previews", PreviewsRequest, PreviewsView, needs=UserRole.VIEWER)
SET_PREVIEWS = Unary("Control.SetPreviews", SetPreviewsRequest, PreviewsView)

PREVIEW_METHODS = methods_in(globals())
