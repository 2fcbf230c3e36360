"""The client for pull requests and the preview of merges, against a real Gitea on the loopback interface."""

from __future__ import annotations

import asyncio
import base64
import json
import os
import shutil
import subprocess
import tempfile
from pathlib import Path

import pytest

from stackd.base.errors import StackdError
from stackd.gitops.git_source import GitLocation, GitSource
from stackd.notify import pull_requests
from stackd.notify.commit_status import CommitStatus, Forge, Outcome, repository_api
from stackd.notify.http_post import PostRequest, exchange
from tests.support.builders.sources import a_stack_file
from tests.support.hosts.dockerd import wait_until
from tests.support.hosts.node import free_port

pytestmark = [pytest.mark.long, pytest.mark.needs("git", "gitea")]

NOBODY = 65534

CONFIGURATION = """
[server]
HTTP_ADDR = 127.0.0.1
HTTP_PORT = {port}
ROOT_URL = http://127.0.0.1:{port}/
DISABLE_SSH = true
OFFLINE_MODE = true
[database]
DB_TYPE = sqlite3
[security]
INSTALL_LOCK = true
[cron.update_checker]
ENABLED = false
"""


@pytest.fixture
def gitea():
    """Start Gitea, which refuses to run as root, and yield its URL and a token of the user `ann`."""
    with tempfile.TemporaryDirectory(prefix="stackd-gitea-") as home:
        port, configuration, user = free_port(), Path(home, "app.ini"), os.geteuid() or NOBODY
        configuration.write_text(CONFIGURATION.format(port=port))
        for path in (home, configuration):
            os.chown(path, user, -1)
        command = [shutil.which("gitea"), "--work-path", home, "--config", configuration]
        how = {"env": {"HOME": home, "PATH": os.defpath, "USER": "git"}, "cwd": home, "user": user}

        def admin(arguments: str) -> str:
            done = subprocess.run([*command, *arguments.split()], capture_output=True, text=True, check=False, **how)
            assert done.returncode == 0, done.stdout + done.stderr
            return done.stdout

        admin("migrate")
        admin("admin user create --username ann --email ann@example.com --random-password --must-change-password=false")
        token = admin("admin user generate-access-token --username ann --scopes write:user,write:repository,write:issue --raw")
        server = subprocess.Popen([*command, "web"], stdout=subprocess.DEVNULL, **how)
        try:
            wait_until(lambda: answers(f"http://127.0.0.1:{port}/api/healthz"), 90, "Gitea did not start")
            yield f"http://127.0.0.1:{port}", token.split()[-1]
        finally:
            server.kill()
            server.wait()


def answers(url: str) -> bool:
    try:
        return bool(exchange(PostRequest(url, {}, method="GET")))
    except StackdError:
        return False


def test_pull_requests_are_listed_merged_and_commented_on(gitea, tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(pull_requests, "PAGE_SIZE", 1)
    url, token = gitea
    api = repository_api(Forge.GITEA, f"{url}/ann/ops.git", token)

    def call(address: str, method: str = "POST", **body):
        return json.loads(exchange(PostRequest(address, body, api.headers, method), limit_bytes=1 << 20).body)

    content = base64.b64encode(a_stack_file().encode()).decode()
    call(f"{url}/api/v1/user/repos", name="ops", auto_init=True, default_branch="main")
    for name in ("shop", "blog"):
        call(f"{api.url}/contents/{name}.yaml", content=content, branch="main", new_branch=name)
        call(f"{api.url}/pulls", title=name, head=name, base="main")
    call(f"{api.url}/contents/wiki.yaml", content=content, branch="main")

    client = pull_requests.ForgeClient(api)
    pulls = {one.branch: one for one in client.open_pull_requests()}
    shop = pulls["shop"]
    assert (sorted(pulls), shop.target, shop.is_fork, client.default_branch()) == (["blog", "shop"], "main", False, "main")
    source = GitSource(GitLocation(url=f"{url}/ann/ops.git"), home=tmp_path / "mirror", environment={})
    merged = asyncio.run(source.merged("refs/heads/shop")).snapshot
    assert (merged.label, merged.stack_names()) == (shop.commit, {"shop", "wiki"})

    for text in ("looks good", "<!-- marker -->\nfirst"):
        client.put_comment(shop.number, None, text)
    client.put_comment(shop.number, client.find_comment(shop.number, "<!-- marker -->"), "<!-- marker -->\nsecond")
    comments = call(f"{api.url}/issues/{shop.number}/comments", "GET")
    assert [one["body"] for one in comments] == ["looks good", "<!-- marker -->\nsecond"]
    client.post_status("ops/plan", CommitStatus(shop.commit, Outcome.DONE, "No changes"))
    (status,) = call(f"{api.url}/statuses/{shop.commit}", "GET")
    assert (status["context"], status["status"]) == ("stackd/ops/plan", "success")
