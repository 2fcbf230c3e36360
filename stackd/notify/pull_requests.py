"""Blocking client for the pull requests of a repository on GitHub, GitLab, Gitea or Forgejo; call it from a thread.

Page URLs are built here and never taken from a response, so the token only goes to the repository's own server.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Any, TypeVar
from urllib.parse import quote

import msgspec

from stackd.base.errors import Retry, StackdError
from stackd.notify.comment_rights import may_comment
from stackd.notify.commit_status import CommitStatus, Forge, RepositoryApi, is_duplicate_status, status_request
from stackd.notify.http_post import Missing, PostRequest, Reply, exchange

log = logging.getLogger(__name__)

T = TypeVar("T")

PAGE_SIZE = 50
MAX_PAGES = 20
MAX_PAGE_BYTES = 8 * 1024 * 1024

_COMMIT_ID = re.compile(r"[0-9a-f]{40}|[0-9a-f]{64}")


@dataclass(frozen=True, slots=True)
class PullRequest:
    """An open pull request from `branch`, whose newest commit is `commit`, into `target`. With `is_queued`, it is the
    temporary branch on which a merge queue tests that pull request.
    """

    number: int
    commit: str
    branch: str
    target: str
    is_fork: bool
    is_queued: bool = False


class StatusTarget(msgspec.Struct, frozen=True):
    """The commit that gets a pull request's status, and on GitLab the ID of its pipeline."""

    sha: str
    id: int = 0


class Comment(msgspec.Struct, frozen=True):
    id: int
    body: str | None = None


class _Repository(msgspec.Struct, frozen=True):
    id: int
    default_branch: str | None = None


class _Branch(msgspec.Struct, frozen=True):
    ref: str
    sha: str
    repo: _Repository | None = None


class _GitHubPull(msgspec.Struct, frozen=True):
    """A pull request of GitHub, Gitea or Forgejo. `head.repo` is None if the fork was deleted."""

    number: int
    head: _Branch
    base: _Branch


class _GitLabMerge(msgspec.Struct, frozen=True):
    iid: int
    source_branch: str
    target_branch: str
    target_project_id: int
    source_project_id: int | None = None
    sha: str | None = None
    head_pipeline: StatusTarget | None = None


class _State(msgspec.Struct, frozen=True):
    state: str
    target_project_id: int = 0


class _GitHubRef(msgspec.Struct, frozen=True):
    ref: str
    object: StatusTarget


class ForgeClient:
    """Reads and comments on the pull requests of one repository. All methods raise StackdError `news.*`."""

    def __init__(self, api: RepositoryApi, ca_pem: str = "") -> None:
        self._api = api
        self._ca_pem = ca_pem
        self._is_gitlab = api.forge is Forge.GITLAB

    @property
    def forge(self) -> Forge:
        return self._api.forge

    def may_comment(self) -> bool | None:
        """Return whether the token may comment, or None if that is unknown. Posts nothing."""
        return may_comment(self._api, self._ca_pem)

    def default_branch(self) -> str:
        return _decode(self._request("GET", ""), _Repository).default_branch or ""

    def open_pull_requests(self) -> list[PullRequest]:
        """List the open pull requests. On GitLab, those from forks are left out, because their commit statuses are stored in
        the fork.
        """
        if self._is_gitlab:
            merges = list(self._pages("/merge_requests?state=opened&", list[_GitLabMerge]))
            if merges:
                self._use_project_id(merges[0].target_project_id)
            found = [
                PullRequest(one.iid, one.sha or "", one.source_branch, one.target_branch, is_fork=False)
                for one in merges
                if one.source_project_id == one.target_project_id
            ]
        else:
            found = [
                PullRequest(one.number, one.head.sha, one.head.ref, one.base.ref, _is_fork(one))
                for one in self._pages("/pulls?state=open&", list[_GitHubPull | None])
                if one is not None  # Gitea lists null for a pull request that it fails to load
            ]
        return [one for one in found if _COMMIT_ID.fullmatch(one.commit)]

    def is_closed(self, number: int) -> bool:
        """Return True if a pull request was merged, closed or deleted."""
        try:
            reply = self._request("GET", f"/merge_requests/{number}" if self._is_gitlab else f"/pulls/{number}")
        except Missing:
            self.default_branch()  # raises if the whole repository is hidden, as from a token that has lost its rights
            return True
        state = _decode(reply, _State)
        if self._is_gitlab and state.target_project_id:
            self._use_project_id(state.target_project_id)
        return state.state in ("closed", "merged")

    def merge_queue(self, target: str) -> list[PullRequest]:
        """List the entries of GitHub's merge queue for a branch. The queue waits for every required status on each of them."""
        if self._api.forge is not Forge.GITHUB:
            return []
        try:
            reply = self._request("GET", f"/git/matching-refs/heads/gh-readonly-queue/{quote(target)}/pr-")
        except StackdError as error:
            if error.retry is not Retry.NEVER:
                raise
            log.info("cannot list the merge queue: reason=%s", error.message)  # a token for plans needn't read contents
            return []
        return [
            PullRequest(0, one.object.sha, one.ref.removeprefix("refs/heads/"), target, is_fork=False, is_queued=True)
            for one in _decode(reply, list[_GitHubRef])
            if _COMMIT_ID.fullmatch(one.object.sha)
        ]

    def status_target(self, pull: PullRequest) -> StatusTarget | None:
        """Return where to post a pull request's status, or None while a merge request has no pipeline. GitLab would create one
        for the status, whose success allows the merge in place of the tests.
        """
        if not self._is_gitlab:
            return StatusTarget(pull.commit)
        pipeline = _decode(self._request("GET", f"/merge_requests/{pull.number}"), _GitLabMerge).head_pipeline
        return pipeline if pipeline is not None and _COMMIT_ID.fullmatch(pipeline.sha) else None

    def find_comment(self, number: int, marker: str) -> Comment | None:
        """Return the oldest comment on a pull request that starts with `marker`."""
        order = "sort=asc&" if self._is_gitlab else ""
        comments = self._pages(f"{self._comments_path(number)}?{order}", list[Comment])
        return next((one for one in comments if (one.body or "").startswith(marker)), None)

    def put_comment(self, number: int, existing: Comment | None, body: str) -> None:
        """Add a comment to a pull request, or replace the text of an `existing` one."""
        if existing is None:
            self._request("POST", self._comments_path(number), {"body": body})
        elif self._is_gitlab:
            self._request("PUT", f"{self._comments_path(number)}/{existing.id}", {"body": body})
        else:
            self._request("PATCH", f"/issues/comments/{existing.id}", {"body": body})

    def post_status(self, name: str, status: CommitStatus) -> None:
        try:
            exchange(status_request(self._api, name, status), self._ca_pem)
        except StackdError as error:
            if not is_duplicate_status(error):
                raise

    def _use_project_id(self, project_id: int) -> None:
        """Address the project by its ID from now on, because GitLab refuses writes to the old path of a renamed one."""
        self._api = replace(self._api, url=f"{self._api.url.rpartition('/')[0]}/{project_id}")

    def _comments_path(self, number: int) -> str:
        return f"/merge_requests/{number}/notes" if self._is_gitlab else f"/issues/{number}/comments"

    def _pages(self, path: str, kind: type[list[T]]) -> Iterator[T]:
        size = "per_page" if self._api.forge in (Forge.GITHUB, Forge.GITLAB) else "limit"
        for page in range(1, MAX_PAGES + 1):
            reply = self._request("GET", f"{path}{size}={PAGE_SIZE}&page={page}")
            yield from _decode(reply, kind)
            if 'rel="next"' not in reply.headers.get("link", "") and not reply.headers.get("x-next-page"):
                return
        raise StackdError(
            "news.refused", f"the git hosting service lists more than {MAX_PAGES * PAGE_SIZE} pull requests or comments"
        )

    def _request(self, method: str, path: str, body: Mapping[str, Any] | None = None) -> Reply:
        return exchange(
            PostRequest(f"{self._api.url}{path}", body or {}, self._api.headers, method), self._ca_pem, MAX_PAGE_BYTES
        )


def _is_fork(pull: _GitHubPull) -> bool:
    """Return True unless a pull request's commits are on a branch of the repository itself. Gitea's AGit pull requests, which
    are pushed without a branch, also count as forks.
    """
    if pull.head.ref.startswith("refs/pull/"):
        return True
    return pull.head.repo is None or pull.base.repo is None or pull.head.repo.id != pull.base.repo.id


def _decode(reply: Reply, kind: type[T]) -> T:
    try:
        return msgspec.json.decode(reply.body, type=kind)
    except msgspec.MsgspecError as error:
        message = f"cannot read the response of the git hosting service: {error}"
        raise StackdError(
            "news.refused", message, hint="check commit_status.forge and commit_status.api in .stackd.yaml"
        ) from None
