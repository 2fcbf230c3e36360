"""Loopback server with the pull request, comment and status APIs of GitHub, GitLab or Gitea, for the repository acme/ops.

It serves one item per page by default. The repository was renamed from acme/old. It keeps these differences between the forges:

- GitHub redirects to the repository's ID. GitLab does so for GET, and refuses other methods. Gitea uses the new name.
- GitLab lists the newest comments first by default, and refuses a status for the commit of a fork, or a second pending one.
- Gitea lists all comments on one page, and has no ETags. GitHub refuses a status with a character of four bytes.
"""

from __future__ import annotations

import json
import re
import ssl
import threading
import zlib
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qs, urlsplit

from tests.support.servers.git import GitOverHttp

TOKEN = "forge-token"

_OLD_ROOTS = {"github": "/api/v3/repos/acme/old", "gitlab": "/api/v4/projects/acme%2Fold", "gitea": "/api/v1/repos/acme/old"}
_ROOTS = {"github": "/api/v3/repositories/1", "gitlab": "/api/v4/projects/1", "gitea": "/api/v1/repos/acme/ops"}
_STATES = {
    "github": ("pending", "success", "failure", "error"),
    "gitlab": ("pending", "running", "success", "failed", "canceled", "skipped"),
    "gitea": ("pending", "success", "failure", "error", "warning", "skipped"),
}
_LOGINS = {
    "github": ("Authorization", f"Bearer {TOKEN}"),
    "gitlab": ("PRIVATE-TOKEN", TOKEN),
    "gitea": ("Authorization", f"token {TOKEN}"),
}


class FakeForge:
    """`failures` queues (status, headers, message) to answer with first. `writes` counts changes of comments.

    The token `may_comment`. Unless it `tells_scopes`, it is fine-grained on GitHub, and GitLab is too old to describe it.
    `expiry` is its end, as the forge writes it. `requests` has the method, URL and status of each call of the API.
    """

    def __init__(self, kind: str) -> None:
        self.kind = kind
        self.address = ""
        self.pulls: dict[int, dict | None] = {}
        self.unlisted: dict[int, dict] = {}
        self.comments: dict[int, list[dict]] = {}
        self.statuses: dict[str, dict] = {}
        self.failures: list[tuple[int, dict[str, str], str]] = []
        self.pipelines: dict[int, dict | None] = {}
        self.queue: dict[str, str] = {}
        self.writes = 0
        self.may_comment = True
        self.tells_scopes = True
        self.expiry: str | None = None
        self.token = TOKEN
        self.page_size = 1
        self.requests: list[tuple[str, str, int]] = []

    def open(self, number: int, branch: str, commit: str, *, target: str = "main", fork: bool = False) -> None:
        self.comments.setdefault(number, [{"id": 100 * number, "body": "looks good"}])
        if self.kind == "gitlab":
            self.pipelines[number] = {"id": number, "sha": commit}
            projects = {"source_project_id": 1 + fork, "target_project_id": 1}
            self.pulls[number] = {"iid": number, "sha": commit, "source_branch": branch, "target_branch": target, **projects}
        else:
            head = {"ref": branch, "sha": commit, "repo": {"id": 1 + fork}}
            self.pulls[number] = {"number": number, "head": head, "base": {"ref": target, "sha": "0" * 40, "repo": {"id": 1}}}

    def close(self, number: int, *, is_merged: bool = False) -> None:
        state = "merged" if is_merged and self.kind == "gitlab" else "closed"
        self.unlisted[number] = self.pulls.pop(number) | {"state": state}

    def answer(self, method: str, url: str, headers, body):
        code, sent, document = self._answer(method, url, headers, body)
        if (method, code) == ("GET", 200) and self.kind != "gitea":
            sent["ETag"] = self._etag(url, sent, document)
            if headers.get("If-None-Match") == sent["ETag"]:
                code, sent = 304, {}
        self.requests.append((method, url, code))
        return code, sent, document

    def _etag(self, url: str, sent, document) -> str:
        """Hash the body, as the forges do. They also fill every page but the last, so a page cut short has its link hashed."""
        asked = int(parse_qs(urlsplit(url).query).get("per_page", ["0"])[0])
        link = sent.get("Link", "") if self.page_size < asked else ""
        return f'W/"{zlib.crc32((json.dumps(document) + link).encode()):x}"'

    def _answer(self, method: str, url: str, headers, body):
        if self.failures:
            code, sent, message = self.failures.pop(0)
            return code, sent, {"message": message}
        name, value = _LOGINS[self.kind]
        if headers.get(name) != value.replace(TOKEN, self.token):
            return 401, {}, {"message": "Bad credentials"}
        if url.startswith(_OLD_ROOTS[self.kind]):
            return self._redirect(method, _ROOTS[self.kind] + url.removeprefix(_OLD_ROOTS[self.kind]))
        if method != "GET" and not self.may_comment:
            return 403, {}, {"message": "the token lacks a scope"}
        if url == "/api/v4/personal_access_tokens/self":
            token = {"scopes": ["api" if self.may_comment else "read_api"], "expires_at": self.expiry}
            return (200, {}, token) if self.tells_scopes else (404, {}, {})
        if url.startswith(_ROOTS["gitea"]) and method == "PATCH" and not body:
            return 422, {}, {"message": "[Body]: Required"}
        code, sent, document = self._route(method, url, body)
        if self.kind == "github" and self.tells_scopes:
            sent["X-OAuth-Scopes"] = "read:org, repo" if self.may_comment else "read:org, repo:status"
        if self.kind == "github" and self.expiry:
            sent["GitHub-Authentication-Token-Expiration"] = self.expiry
        return code, sent, document

    def _redirect(self, method: str, path: str):
        if self.kind == "gitea":
            return 301, {"Location": path}, {}
        if self.kind == "gitlab" and method != "GET":
            return 405, {}, {"message": "Non GET methods are not allowed for moved projects"}
        return 301 if method == "GET" else 307, {"Location": self.address + path}, {}

    def _route(self, method: str, url: str, body):
        route, query = f"{method} {urlsplit(url).path.removeprefix(_ROOTS[self.kind])}", parse_qs(urlsplit(url).query)
        is_gitlab = self.kind == "gitlab"
        comments = r"/merge_requests/(\d+)/notes" if is_gitlab else r"/issues/(\d+)/comments"
        if (document := self._document(route)) is not None:
            return 200, {}, document
        if (route, query.get("state")) == (("GET /merge_requests", ["opened"]) if is_gitlab else ("GET /pulls", ["open"])):
            return self._page(list(self.pulls.values()), query)
        if found := re.fullmatch(f"GET {comments}", route):
            listed = self.comments[int(found[1])][:: -1 if is_gitlab and query.get("sort") != ["asc"] else 1]
            return (200, {}, listed) if self.kind == "gitea" else self._page(listed, query)
        if found := re.fullmatch("POST /statuses/([0-9a-f]+)", route):
            return self._set_status(found[1], body)
        self.writes += 1
        if found := re.fullmatch(f"POST {comments}", route):
            self.comments[int(found[1])].append({"id": self.writes, **body})
            return 201, {}, body
        if found := re.fullmatch(rf"PUT {comments}/(?P<id>\d+)" if is_gitlab else r"PATCH /issues/comments/(?P<id>\d+)", route):
            next(one for each in self.comments.values() for one in each if one["id"] == int(found["id"])).update(body)
            return 200, {}, body
        return 404, {}, {"message": "Not Found"}

    def _document(self, route: str):
        if found := re.fullmatch(r"GET /merge_requests/(\d+)" if self.kind == "gitlab" else r"GET /pulls/(\d+)", route):
            number = int(found[1])
            pull = (self.unlisted | self.pulls).get(number)
            state = "opened" if self.kind == "gitlab" else "open"
            return pull and {"state": state, "head_pipeline": self.pipelines.get(number), **pull}
        if route == "GET /pipelines" and self.kind == "gitlab":
            listed = [{"ref": f"refs/merge-requests/{number}/head", **one} for number, one in self.pipelines.items() if one]
            return sorted(listed, key=lambda pipeline: -pipeline["id"])
        if found := re.fullmatch("GET /git/matching-(refs/.*)", route):
            return [{"ref": ref, "object": {"sha": sha}} for ref, sha in self.queue.items() if ref.startswith(found[1])]
        return {"id": 1, "default_branch": "main"} if route == "GET " else None

    def _set_status(self, commit: str, body):
        if body["state"] not in _STATES[self.kind]:
            return 400 if self.kind == "gitlab" else 422, {}, {"message": "invalid state"}
        if self.kind == "github" and any(len(character.encode()) == 4 for character in body["description"]):
            return 422, {}, {"message": "Description doesn't accept 4-byte Unicode"}
        if self.kind == "gitlab":
            if any(one["sha"] == commit and one["source_project_id"] != 1 for one in self.pulls.values()):
                return 404, {}, {"message": "404 References for commit Not Found"}
            if body["state"] == self.statuses.get(commit, {}).get("state") == "pending":
                return 400, {}, {"message": "Cannot transition status via :enqueue from :pending"}
        self.statuses[commit] = body
        return 201, {}, body

    def _page(self, items, query):
        page = int(query["page"][0])
        has_next = page * self.page_size < len(items)
        headers = {"Link": f'<{self.address}/?page={page + 1}>; rel="next"'} if has_next else {}
        if self.kind == "gitlab":
            headers["X-Next-Page"] = str(page + 1) if has_next else ""
        return 200, headers, items[(page - 1) * self.page_size : page * self.page_size]


@contextmanager
def forge_server(kind: str, repositories: Path | None = None, pair: tuple[Path, Path] | None = None) -> Iterator[FakeForge]:
    """Run a forge. It serves the git `repositories` of a folder to the user `deploy`, and uses HTTPS if `pair` has a
    certificate and its key.
    """
    forge = FakeForge(kind)

    class Handler(GitOverHttp):
        folder, token = str(repositories), TOKEN

        def respond(self) -> None:
            if repositories is not None and not self.path.startswith("/api/"):
                self.token = forge.token
                super().do_GET()
                return
            sent = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            code, headers, document = forge.answer(self.command, self.path, self.headers, json.loads(sent or "null"))
            text = json.dumps(document).encode() if code != 304 else b""
            self.send_response(code)
            for name, value in {"Content-Length": str(len(text)), **headers}.items():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(text)

    for method in ("GET", "POST", "PUT", "PATCH"):
        setattr(Handler, f"do_{method}", Handler.respond)
    server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    if pair is not None:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(*pair)
        server.socket = context.wrap_socket(server.socket, server_side=True)
    thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.01})
    thread.start()
    forge.address = f"{'https' if pair else 'http'}://127.0.0.1:{server.server_port}"
    try:
        yield forge
    finally:
        server.shutdown()
        thread.join()
        server.server_close()
