"""A real daemon posts the plans of pull requests to a loopback forge, which also serves the git repository over HTTPS."""

from __future__ import annotations

from contextlib import ExitStack

import pytest

from tests.support.builders.sources import Repository
from tests.support.hosts.cluster import cluster_of
from tests.support.pki.certificates import Authority
from tests.support.servers.forge import TOKEN, forge_server

pytestmark = [pytest.mark.long, pytest.mark.needs("root", "net", "git")]

SETTINGS = "{pull_requests: {plan: comment}, commit_status: {forge: github}}"


def stack(image: str, more: str = "") -> str:
    return f"services:\n  web: {{image: '{image}', deploy: {{replicas: 0}}, {more}}}\n"


def test_daemon_updates_one_pull_request_comment_across_a_restart_and_reports_a_rejection(tmp_path) -> None:
    repository, authority = Repository(tmp_path / "acme/old.git"), Authority(tmp_path)
    deployed = repository.commit({".stackd.yaml": SETTINGS, "shop.yaml": stack("app:1")})
    repository.git("branch", "change")
    (tmp_path / "token").write_text(TOKEN)
    with cluster_of(1) as cluster, ExitStack() as servers:
        cluster.form(1)
        node = cluster[0]
        forge = node.host_of.call(lambda: servers.enter_context(forge_server("github", tmp_path, authority.issue("forge"))))
        url = f"{forge.address.replace('://', '://deploy@')}/acme/old.git"
        credentials = ("--token-file", tmp_path / "token", "--ca", authority.certificate)
        added = node.cli("source", "add", "ops", "--git", url, "--ref", "main", "--interval", "1s", *credentials)
        assert added.code == 0, added.err

        def push(text: str) -> tuple[str, str]:
            """Push to the pull request, and return the state of its status and the text of stackd's only comment."""
            repository.git("checkout", "-q", "change")
            commit = repository.commit({"shop.yaml": text})
            forge.open(1, "change", commit)
            status = node.eventually(lambda: forge.statuses[commit], "the pull request has a status")
            assert status["context"] == "stackd/ops/plan"
            _, comment = forge.comments[1]
            return status["state"], comment["body"]

        state, comment = push(stack("app:2", "environment: {PASSWORD: hunter2}"))
        assert (state, "image: app:1 -> app:2" in comment, "hunter2" in comment) == ("success", True, False)

        node.stop()
        node.start()
        state, comment = push(stack("app:2", "prots: []"))
        assert (state, 'unknown key "prots"' in comment) == ("failure", True)
        assert [one.label for one in node.status().sources] == [deployed]

        node.eventually(lambda: forge.statuses[deployed]["state"] == "success", "no other request is left to fail")
        forge.failures = [(403, {}, "Resource not accessible")] * 10
        refusal = "cannot post plans on pull requests: 127.0.0.1 returned HTTP 403"
        node.eventually(lambda: any(refusal in one.why for one in node.status().problems), "the status has the refusal")
        assert refusal in " ".join(node.cli("status").out.split())
