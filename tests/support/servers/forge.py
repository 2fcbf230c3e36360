"""Loopback server with the pull request, comment and status APIs of GitHub, GitLab or Gitea, for the repository acme/ops.

It serves one item per page. The repository was renamed, so requests for acme/old are redirected.
"""

from __future__ import annotations

import json
import re
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qs, urlsplit

TOKEN = "forge-token"

_ROOTS = {"github": "/api/v3/repos/acme/ops", "gitlab": "/api/v4/projects/acme%2Fops", "gitea": "/api/v1/repos/acme/ops"}
_LOGINS = {
    "github": ("Authorization", f"Bearer {TOKEN}"),
    "gitlab": ("PRIVATE-TOKEN", TOKEN),
    "gitea": ("Authorization", f"token {TOKEN}"),
}


class FakeForge:
    """`failures` queues (status, headers) to answer with before any other response. `writes` counts changes of comments."""

    def __init__(self, kind: str) -> None:
        self.kind = kind
        self.address = ""
        self.pulls: dict[int, dict] = {}
        self.comments: dict[int, list[dict]] = {}
        self.statuses: dict[str, dict] = {}
        self.failures: list[tuple[int, dict[str, str]]] = []
        self.writes = 0

    def open(self, number: int, branch: str, commit: str, *, target: str = "main", fork: bool = False) -> None:
        self.comments.setdefault(number, [{"id": 100 * number, "body": "looks good"}])
        if self.kind == "gitlab":
            projects = {"source_project_id": 1 + fork, "target_project_id": 1}
            self.pulls[number] = {"iid": number, "sha": commit, "source_branch": branch, "target_branch": target, **projects}
        else:
            head = {"ref": branch, "sha": commit, "repo": {"id": 1 + fork}}
            self.pulls[number] = {"number": number, "head": head, "base": {"ref": target, "sha": "0" * 40, "repo": {"id": 1}}}

    def answer(self, method: str, url: str, headers, body):
        if self.failures:
            return *self.failures.pop(0), {"message": "try later"}
        if "old" in urlsplit(url).path:
            return 301 if method == "GET" else 307, {"Location": url.replace("old", "ops")}, {}
        name, value = _LOGINS[self.kind]
        if headers.get(name) != value:
            return 401, {}, {"message": "Bad credentials"}
        route, query = f"{method} {urlsplit(url).path.removeprefix(_ROOTS[self.kind])}", parse_qs(urlsplit(url).query)
        is_gitlab = self.kind == "gitlab"
        comments = r"/merge_requests/(\d+)/notes" if is_gitlab else r"/issues/(\d+)/comments"
        if route == "GET ":
            return 200, {}, {"id": 1, "default_branch": "main"}
        if (route, query.get("state")) == (("GET /merge_requests", ["opened"]) if is_gitlab else ("GET /pulls", ["open"])):
            return self._page(list(self.pulls.values()), query)
        if found := re.fullmatch(f"GET {comments}", route):
            return self._page(self.comments[int(found[1])], query)
        if found := re.fullmatch("POST /statuses/([0-9a-f]+)", route):
            self.statuses[found[1]] = body
            return 201, {}, body
        self.writes += 1
        if found := re.fullmatch(f"POST {comments}", route):
            self.comments[int(found[1])].append({"id": self.writes, **body})
            return 201, {}, body
        if found := re.fullmatch(rf"PUT {comments}/(?P<id>\d+)" if is_gitlab else r"PATCH /issues/comments/(?P<id>\d+)", route):
            next(one for each in self.comments.values() for one in each if one["id"] == int(found["id"])).update(body)
            return 200, {}, body
        return 404, {}, {"message": "Not Found"}

    def _page(self, items, query):
        page = int(query["page"][0])
        more = {"X-Next-Page": str(page + 1)} if self.kind == "gitlab" else {"Link": f'<?page={page + 1}>; rel="next"'}
        return 200, more if page < len(items) else {}, items[page - 1 : page]


@contextmanager
def forge_server(kind: str) -> Iterator[FakeForge]:
    forge = FakeForge(kind)

    class Handler(BaseHTTPRequestHandler):
        def respond(self) -> None:
            sent = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            code, headers, document = forge.answer(self.command, self.path, self.headers, json.loads(sent or "null"))
            text = json.dumps(document).encode()
            self.send_response(code)
            for name, value in {"Content-Length": str(len(text)), **headers}.items():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(text)

        def log_message(self, *_) -> None:
            pass

    for method in ("GET", "POST", "PUT", "PATCH"):
        setattr(Handler, f"do_{method}", Handler.respond)
    server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.01})
    thread.start()
    forge.address = f"http://127.0.0.1:{server.server_port}"
    try:
        yield forge
    finally:
        server.shutdown()
        thread.join()
        server.server_close()
