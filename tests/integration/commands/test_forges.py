"""The commands that connect a cluster with a forge and a chat."""

import hmac
import json
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from tests.integration.commands.stacks_support import a_service, a_stack, releases
from tests.support.builders.sources import Repository
from tests.support.images.rootfs import busybox_archive
from tests.support.pki.certificates import Authority
from tests.support.servers.forge import TOKEN, forge_server
from tests.support.servers.recording_http import recording_server
from tests.support.servers.registry import FakeRegistry

pytestmark = pytest.mark.needs("root", "net", "git")


@pytest.fixture
def public_image(stackd):
    """Provide the name of an image in a registry, which previews and `launch` ask."""
    registry = FakeRegistry()
    registry.tag("1", registry.blobs.put_image([busybox_archive()], {}))
    with stackd.beside(registry.serving()) as address:
        yield f"{address}/shop/web:1"


def a_site(release):
    return {"shop.yaml": a_stack({"web": a_service(release, **{"x-stackd": {"route": "shop.test:8000"}})})}


@pytest.mark.commands("source notify", "cluster notify")
def test_a_test_notification_reaches_the_chat(stackd, tmp_path):
    with stackd.beside(recording_server()) as chat:
        Path("address").write_text(f"{chat.address}/hook")
        stackd("secret create chat address")
        stackd("cluster update --notify chat")
        stackd("cluster notify")
        assert ["this is a test" in request.body["text"] for request in chat.requests] == [True]

        repository = Repository(tmp_path / "ops")
        repository.commit({".stackd.yaml": "notify: [chat]\n", "shop.yaml": a_stack({"web": a_service(replicas=0)})})
        stackd(f"source add ops --git {repository.path} --ref main")
        stackd("sync --wait")
        stackd("source notify ops")
        assert len([request for request in chat.requests if "this is a test" in request.body["text"]]) == 2
        stackd("cluster update --notify off")


@pytest.mark.needs("haproxy")
@pytest.mark.commands("source webhook")
def test_a_signed_request_to_the_webhook_deploys_a_commit(stackd, node, tmp_path):
    stackd("node update --entry on node1")
    repository = Repository(tmp_path / "ops")
    repository.commit(a_site("1"))
    stackd(f"source add ops --git {repository.path} --ref main --interval 1h")
    stackd("sync --wait")
    webhook = stackd.json("source webhook ops")

    body = json.dumps({"ref": "refs/heads/main", "after": repository.commit(a_site("2"))})
    signature = hmac.new(webhook["secret"].encode(), body.encode(), "sha256").hexdigest()
    push = ("-H", "X-GitHub-Event: push", "-H", f"X-Hub-Signature-256: sha256={signature}", "--json", body)
    site = ("--insecure", "--resolve", f"shop.test:443:{node.host_of.address}")
    node.eventually(lambda: stackd.get(webhook["url"], *push, *site) is not None, "the proxy serves the webhook")
    node.eventually(lambda: releases(node) == ["2"], "the commit is deployed")


@pytest.mark.commands("source previews")
def test_a_pull_request_has_a_preview_until_previews_are_turned_off(stackd, node, tmp_path, public_image):
    repository, authority = Repository(tmp_path / "acme/old.git"), Authority(tmp_path)
    repository.commit({"shop.yaml": a_stack({"web": a_service("1", image=public_image)})})
    repository.git("switch", "--create", "change")
    change = repository.commit({"shop.yaml": a_stack({"web": a_service("2", image=public_image)})})
    Path("token").write_text(TOKEN)
    with stackd.beside(forge_server("github", tmp_path, authority.issue("forge"))) as forge:
        forge.open(7, "change", change)
        repository.git("update-ref", "refs/pull/7/head", change)
        url = f"{forge.address.replace('://', '://deploy@')}/acme/old.git"
        stackd(f"source add shop --git {url} --ref main --token-file token --ca {authority.certificate}")
        stackd("sync --wait")
        stackd("source previews shop --domain 'pr-{number}.preview.test' --forge github")
        node.eventually(lambda: releases(node, "shop-pr-7_web") == ["2"], "the preview runs")
        assert [preview["branch"] for preview in stackd.json("source previews shop")["previews"]] == ["change"]

        stackd("source previews shop --off --yes")
        node.until(lambda services: list(services) == ["shop_web"], "the preview is gone")


@pytest.mark.long
def test_each_token_that_expires_is_a_problem_until_its_hint_is_followed(stackd, node, tmp_path):
    def problems():
        return [problem for problem in stackd.json("status")["problems"] if problem["kind"] == "token"]

    repository, authority = Repository(tmp_path / "acme/old.git"), Authority(tmp_path)
    settings = "commit_status: {forge: github, token: forge}\n"
    repository.commit({".stackd.yaml": settings, "shop.yaml": a_stack({"web": a_service(replicas=0)})})
    Path("token").write_text(TOKEN)
    with stackd.beside(forge_server("github", tmp_path, authority.issue("forge"))) as forge:
        forge.expiry = f"{datetime.now(UTC) + timedelta(days=10):%Y-%m-%d %H:%M:%S} UTC"
        stackd("secret create forge token")
        url = f"{forge.address.replace('://', '://deploy@')}/acme/old.git"
        stackd(f"source add shop --git {url} --ref main --token-file token --ca {authority.certificate}")
        stackd("sync --wait")
        stackd("source previews shop --domain 'pr-{number}.preview.test' --token-file token")
        node.eventually(lambda: len(problems()) == 3, "each use of the token is a problem")

        forge.token, forge.expiry = "new-token", None
        Path("FILE").write_text(forge.token)
        for problem in problems():
            stackd(problem["next"].split("`")[1].removeprefix("stackd "))
        node.eventually(lambda: not problems(), "the problems have ended")
        stackd("source previews shop --off --yes")


@pytest.mark.needs("haproxy")
@pytest.mark.commands("launch")
def test_a_launched_checkout_serves_its_site(stackd, node, tmp_path, monkeypatch, public_image):
    repository = Repository(tmp_path / "site")
    web = {"image": public_image, "command": a_service()["command"], "environment": {"RELEASE": "1"}, "ports": ["8000:8000"]}
    repository.commit({"compose.yaml": json.dumps({"services": {"web": web}}, indent=2)})
    repository.git("clone", "--bare", ".", "../site.git")
    repository.git("remote", "add", "origin", str(tmp_path / "site.git"))
    repository.git("push", "--set-upstream", "origin", "main")
    repository.git("config", "user.name", "Ann")
    repository.git("config", "user.email", "ann@example.com")
    monkeypatch.chdir(repository.path)
    stackd(f"launch --domain site.test --recovery-key {tmp_path}/recovery.txt --yes")
    assert stackd.get("https://site.test", "--insecure", "--resolve", f"site.test:443:{node.host_of.address}") == "release 1\n"
