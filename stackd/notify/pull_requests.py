"""Blocking client for the pull requests of a repository on GitHub, GitLab, Gitea or Forgejo; call it from a thread.

Page URLs are built here and never taken from a response, so the token only goes to the repository's own server.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any
from urllib.parse import quote

import msgspec

from stackd.base.errors import Retry, StackdError
from stackd.notify.comment_rights import may_comment
from stackd.notify.commit_status import CommitStatus, Forge, RepositoryApi, is_duplicate_status, status_request
from stackd.notify.http_post import Missing, NotModified, PostRequest, Reply, exchange

log = logging.getLogger(__name__)


PAGE_SIZE = 50
MAX_PAGES = 20
MAX_PAGE_BYTES = 8 * 1024 * 1024

MAX_CACHED_DOCUMENTS = 2 * MAX_PAGES
"""Enough for all that one poll reads. More accumulate only if the repository or its branch changes."""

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


class _GitLabPipeline(msgspec.Struct, frozen=True):
    id: int
    ref: str | None = None


@dataclass(frozen=True, slots=True)
class _Document:
    """A decoded response. `has_next` is True if another page may follow."""

    value: Any
    etag: str
    has_next: bool


class DocumentCache:
    """The responses that every poll reads again, by URL. GitHub doesn't count a request whose ETag still matches."""

    def __init__(self) -> None:
        self._documents: dict[str, _Document] = {}

    def get(self, url: str) -> _Document | None:
        return self._documents.get(url)

    def put(self, url: str, document: _Document) -> None:
        self._documents.pop(url, None)
        if len(self._documents) >= MAX_CACHED_DOCUMENTS:
            self._documents.clear()
        if document.etag:
            self._documents[url] = document


class ForgeClient:
    """Reads and comments on the pull requests of one repository. All methods raise StackdError `news.*`.

    The clients of successive polls share a `cache`.
    """

    def __init__(self, api: RepositoryApi, ca_pem: str = "", cache: DocumentCache | None = None) -> None:
        self._cache = cache or DocumentCache()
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
        repository: _Repository = self._read("", _Repository, self._cache).value
        return repository.default_branch or ""

    def open_pull_requests(self) -> list[PullRequest]:
        """List the open pull requests. On GitLab, those from forks are left out, because their commit statuses are stored in
        the fork.
        """
        if self._is_gitlab:
            merges = list(self._pages("/merge_requests?state=opened&", list[_GitLabMerge], self._cache))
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
                for one in self._pages("/pulls?state=open&", list[_GitHubPull | None], self._cache)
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
        path = f"/git/matching-refs/heads/gh-readonly-queue/{quote(target)}/pr-"
        try:
            refs: list[_GitHubRef] = self._read(path, list[_GitHubRef], self._cache).value
        except StackdError as error:
            if error.retry is not Retry.NEVER:
                raise
            log.info("cannot list the merge queue: reason=%s", error.message)  # a token for plans needn't read contents
            return []
        return [
            PullRequest(0, one.object.sha, one.ref.removeprefix("refs/heads/"), target, is_fork=False, is_queued=True)
            for one in refs
            if _COMMIT_ID.fullmatch(one.object.sha)
        ]

    def newest_pipelines(self, pulls: Sequence[PullRequest]) -> dict[PullRequest, int]:
        """Return the ID of each merge request's newest pipeline, if that is among the project's newest. GitLab's list of merge
        requests doesn't tell that one has a new pipeline.
        """
        if not self._is_gitlab or not pulls:
            return {}
        path = f"/pipelines?order_by=id&sort=desc&per_page={PAGE_SIZE}"
        try:
            pipelines: list[_GitLabPipeline] = self._read(path, list[_GitLabPipeline], self._cache).value
        except StackdError as error:
            if error.retry is not Retry.NEVER:
                raise
            log.debug("cannot list the pipelines: reason=%s", error.message)  # as in a project without CI
            return {}
        newest = {}
        for pull in pulls:
            refs = (pull.branch, *(f"refs/merge-requests/{pull.number}/{kind}" for kind in ("head", "merge", "train")))
            if ids := [pipeline.id for pipeline in pipelines if pipeline.ref in refs]:
                newest[pull] = max(ids)
        return newest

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
        comments = self._pages(f"{self._comments_path(number)}?{order}", list[Comment], DocumentCache())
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

    def _pages[T](self, path: str, kind: type[list[T]], cache: DocumentCache) -> Iterator[T]:
        size = "per_page" if self._api.forge in (Forge.GITHUB, Forge.GITLAB) else "limit"
        for page in range(1, MAX_PAGES + 1):
            document = self._read(f"{path}{size}={PAGE_SIZE}&page={page}", kind, cache)
            yield from document.value
            if not document.has_next:
                return
        raise StackdError(
            "news.refused", f"the git hosting service lists more than {MAX_PAGES * PAGE_SIZE} pull requests or comments"
        )

    def _read(self, path: str, kind: type[object], cache: DocumentCache) -> _Document:
        """Get a document, or take it from `cache` if the forge says that it is unchanged."""
        url = f"{self._api.url}{path}"
        known = cache.get(url)
        headers = dict(self._api.headers)
        if known is not None:
            headers["If-None-Match"] = known.etag
        try:
            reply = exchange(PostRequest(url, {}, headers, "GET"), self._ca_pem, MAX_PAGE_BYTES)
        except NotModified:
            if known is None:
                raise
            is_full_page = isinstance(known.value, list) and len(known.value) >= PAGE_SIZE
            return replace(known, has_next=known.has_next or is_full_page)  # an ETag doesn't cover the link to a new page
        has_next = 'rel="next"' in reply.headers.get("link", "") or bool(reply.headers.get("x-next-page"))
        document = _Document(_decode(reply, kind), reply.headers.get("etag", ""), has_next)
        cache.put(url, document)
        return document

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


def _decode[T](reply: Reply, kind: type[T]) -> T:
    try:
        return msgspec.json.decode(reply.body, type=kind)
    except msgspec.MsgspecError as error:
        message = f"cannot read the response of the git hosting service: {error}"
        raise StackdError(
            "news.refused", message, hint="check commit_status.forge and commit_status.api in .stackd.yaml"
        ) from None
