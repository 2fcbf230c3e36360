"""Control service methods for sources: the git repositories and directories that the cluster deploys from."""

from __future__ import annotations

from stackd.api.rpc.method import Empty, Message, Unary, methods_in
from stackd.api.rpc.scope import FILTERED
from stackd.api.views import SourceView, View
from stackd.engine.state.values import Role, UserRole
from stackd.gitops.git.credentials import Credentials

MAIN = "main"
"""Name under which `stackd up` and `stackd cluster init` register the repository or directory to deploy from. If its location
changes, stacks with the same name keep running, and stacks missing from the new location are removed after approval.
"""


class SourcesView(Message, frozen=True, kw_only=True):
    """The git repositories and directories that the cluster deploys from."""

    items: tuple[SourceView, ...]


class PutSourceRequest(Message, frozen=True, kw_only=True):
    """Request to add or update a git repository that the cluster deploys from. None leaves a setting unchanged.

    - `new`: `name` must not be registered yet; otherwise it must be.
    - `directory`, `node`: in place of `git`, an absolute path and the manager that has it.
    - `credentials`: each given part replaces the stored one, and an empty value removes them all.
    - `default_allowed`: use the cluster's default for the host paths and privileges that its stacks may use.
    - `signers`: the SSH or PGP keys that may sign its commits, as file content; "" accepts any commit, signed or not.
    - `reverts`: roll a failed commit back to the last successful one.
    - `environment`, `suffix`: the environment whose override files are merged into its stacks, and the text to append to their
      names; "" for none.
    - `after`, `after_time_ns`: deploy only commits that have been healthy for that time in the source `after`; "" for all.
    - `builder`: the node that builds its images; "" for none. Without `auto_builder`, it turns that off.
    - `auto_builder`: any suitable manager builds, beginning with `builder`.
    """

    name: str
    new: bool = False
    git: str | None = None
    directory: str | None = None
    node: str | None = None
    ref: str | None = None
    path: str | None = None
    interval_ns: int | None = None
    allowed: tuple[str, ...] | None = None
    default_allowed: bool = False
    credentials: Credentials | None = None
    needs_approval: bool | None = None
    signers: str | None = None
    reverts: bool | None = None
    environment: str | None = None
    suffix: str | None = None
    after: str | None = None
    after_time_ns: int | None = None
    manages_cluster: bool | None = None
    builder: str | None = None
    auto_builder: bool | None = None


class RemoveSourceRequest(Message, frozen=True, kw_only=True):
    """Request to unregister a git repository or directory that the cluster deploys from. Its stacks keep running unless
    `with_stacks` is set.
    """

    name: str
    with_stacks: bool = False


class SuspendSourceRequest(Message, frozen=True, kw_only=True):
    """Request to pause deployments from a watched git repository or directory for `span_ns` (0: until they are resumed)."""

    name: str
    reason: str = ""
    span_ns: int = 0


class ApproveSourceRequest(Message, frozen=True, kw_only=True):
    """Request to approve the deployment of a git commit, given by its full ID. `at_once` deploys it even outside deploy
    windows, and before its `after_time_ns` is over. `plan` is the digest of the dry run that the user has reviewed; if it is
    set, the request is refused when the commit would now have a different effect. With `promote: stack`, `stacks` limits it.
    """

    name: str
    commit: str
    at_once: bool = False
    plan: str = ""
    stacks: tuple[str, ...] = ()


class HotfixRequest(Message, frozen=True, kw_only=True):
    """Request to deploy `stacks` from `ref`, which must be at `commit`, and to keep them until they are approved by name.
    `plan` is as for an approval. With `at_once`, no registry needs to have their images.
    """

    source: str
    stacks: tuple[str, ...]
    ref: str
    commit: str
    plan: str = ""
    at_once: bool = False


class NotificationTestRequest(Message, frozen=True, kw_only=True):
    """Request to send a test message to the notification targets of the git source `name`, or to the cluster-wide ones if it
    is "".
    """

    name: str


class NotificationResultView(View, frozen=True, kw_only=True):
    """The result of sending a test deployment notification to one destination. `name` is the secret that configures the
    destination, and `error` is "" on success.
    """

    name: str
    error: str = ""
    error_code: str = ""
    hint: str = ""


class NotificationTestView(Message, frozen=True, kw_only=True):
    items: tuple[NotificationResultView, ...]


class ResumeSourceRequest(Message, frozen=True, kw_only=True):
    name: str


class SetWebhookRequest(Message, frozen=True, kw_only=True):
    """Request to serve a source's webhook at `host`, or to `remove` it. Without `host`, the manager keeps or chooses one."""

    source: str
    host: str = ""
    rotate: bool = False
    remove: bool = False


class WebhookView(View, frozen=True, kw_only=True):
    """The values for a forge. `secret` is "" if the source's credentials have one, since those are never shown."""

    source: str
    url: str = ""
    secret: str = ""
    warnings: tuple[str, ...] = ()
    follows_tags: bool = False


class ReportPushRequest(Message, frozen=True, kw_only=True):
    """An entry node's report of a webhook whose signature it has verified."""

    source: str


class PushResult(Message, frozen=True, kw_only=True):
    """The state of a source after the poll that a webhook has caused."""

    commit: str
    revision: str
    state: str

    @classmethod
    def of(cls, source: SourceView) -> PushResult:
        return cls(commit=source.seen, revision=source.label, state=source.standing)


SOURCES = Unary("Control.Sources", Empty, SourcesView, needs=UserRole.VIEWER, scope=FILTERED)
PUT_SOURCE = Unary("Control.PutSource", PutSourceRequest, SourceView)
REMOVE_SOURCE = Unary("Control.RemoveSource", RemoveSourceRequest, Empty)
SUSPEND_SOURCE = Unary("Control.SuspendSource", SuspendSourceRequest, SourceView, needs=UserRole.DEPLOYER)
APPROVE_SOURCE = Unary("Control.ApproveSource", ApproveSourceRequest, SourceView, needs=UserRole.DEPLOYER)
DEPLOY_HOTFIX = Unary("Control.DeployHotfix", HotfixRequest, Empty)
RESUME_SOURCE = Unary("Control.ResumeSource", ResumeSourceRequest, SourceView, needs=UserRole.DEPLOYER)
SEND_TEST_NOTIFICATION = Unary("Control.TryNews", NotificationTestRequest, NotificationTestView, needs=UserRole.DEPLOYER)
SET_WEBHOOK = Unary("Control.SetWebhook", SetWebhookRequest, WebhookView)
REPORT_PUSH = Unary("Control.ReportPush", ReportPushRequest, PushResult, nodes=Role.WORKER)

SOURCE_METHODS = methods_in(globals())
