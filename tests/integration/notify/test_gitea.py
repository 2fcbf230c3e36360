"""Pull requests, the preview of merges and webhooks, against a real Gitea on the loopback interface."""

from __future__ import annotations

import asyncio
import base64
import json

import pytest

from stackd.daemon.listeners.webhooks import serve_hooks
from stackd.gitops.sources.git_source import GitLocation, GitSource
from stackd.notify import pull_requests
from stackd.notify.commit_status import CommitStatus, Forge, Outcome, repository_api
from stackd.notify.http_post import PostRequest, exchange
from tests.support.builders.sources import a_stack_file
from tests.support.fakes.hooked_manager import SECRET, Manager
from tests.support.hosts.node import free_port
from tests.support.servers.gitea import REPOSITORY, gitea_server

pytestmark = [pytest.mark.long, pytest.mark.needs("git", "gitea")]


@pytest.fixture(scope="module")
def gitea():
    with gitea_server(address=f"http://127.0.0.1:{free_port()}") as server:
        yield server


def test_pull_requests_are_listed_merged_and_commented_on(gitea, tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(pull_requests, "PAGE_SIZE", 1)
    url = gitea.address
    api = repository_api(Forge.GITEA, f"{url}/example/ops.git", gitea.token)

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
    source = GitSource(GitLocation(url=f"{url}/example/ops.git"), home=tmp_path / "mirror", environment={})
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
    client.post_status("ops/plan", CommitStatus(shop.commit, Outcome.SUPERSEDED, "superseded"))
    combined = call(f"{api.url}/commits/{shop.commit}/status", "GET")
    assert (combined["state"], [one["status"] for one in combined["statuses"]]) == ("success", ["skipped"])


@pytest.mark.parametrize(("scopes", "expected"), [("", False), (",read:issue", False), (",write:issue", True)])
def test_the_right_to_comment_is_found_without_a_pull_request(gitea, scopes, expected) -> None:
    api = repository_api(Forge.GITEA, f"{gitea.address}/{REPOSITORY}.git", gitea.create_token(f"read:repository{scopes}"))
    assert pull_requests.ForgeClient(api).may_comment() is expected
    assert gitea.api(f"repos/{REPOSITORY}/issues/comments") == []


def test_webhooks_are_accepted_in_both_content_types(gitea) -> None:
    managers = {"json": Manager(), "form": Manager()}
    change = {"content": "aGk=", "message": "100% of a+b=c & \u00fc"}

    async def main() -> None:
        async with (
            serve_hooks("127.0.0.1", 0, lambda: managers["json"], None, None) as json_port,
            serve_hooks("127.0.0.1", 0, lambda: managers["form"], None, None) as form_port,
            asyncio.timeout(60),
        ):
            gitea.add_webhook(f"http://127.0.0.1:{json_port}/hooks/main", SECRET, "", "json")
            gitea.add_webhook(f"http://127.0.0.1:{form_port}/hooks/main", SECRET, "", "form")
            assert await asyncio.to_thread(gitea.api, f"repos/{REPOSITORY}/contents/file", change)
            while not all(manager.asked for manager in managers.values()):
                await asyncio.sleep(0.1)

    asyncio.run(main())
