"""The page beside `stackd status` and `stackd history`, after each step of a history on a real cluster."""

from __future__ import annotations

import json
import time

import pytest

from stackd.engine.state.values import Role
from tests.integration.web.delivery_support import TEXTS
from tests.support.builders.sources import Repository
from tests.support.clients.browser import Browser
from tests.support.hosts.cluster import cluster_of
from tests.support.images.archives import busybox_image

pytestmark = [pytest.mark.needs("chromium", "root", "net", "git"), pytest.mark.long]

SETTINGS = "on_failure: revert\nrevert_group: alone\n"


def stack_file(version, command="sleep 3600"):
    return f"""services:
  web:
    image: app:1
    command: [sh, -c, "{command} # {version}"]
    stop_grace_period: 100ms
    deploy: {{update_config: {{monitor: 2s}}, rollback_config: {{monitor: 100ms}}}}
"""


def result_of(row):
    ending = row.get("ending") or {"state": row["result"]}
    earlier = ending.get("earlier_state")
    return f"{earlier}, then rolled back" if earlier else ending["state"].replace("_", " ")


def told_by_commands(node):
    status, history = (json.loads(node.cli(command, "-o", "json").out) for command in ("status", "history"))
    return {
        "sources": [source["standing"].replace("_", " ").replace("-", " ") for source in status["sources"]],
        "problems": sorted(problem["what"] for problem in status["problems"]),
        "history": [[row["commit"][:7], result_of(row)] for row in history["items"] if not row.get("newer")],
    }


def told_by_page(browser):
    browser.visit("", "Applications")
    sources = browser.run(TEXTS % ".stage .badge")
    problems = browser.run(TEXTS % ".problem h3 > :first-child, .consequences li")
    browser.visit("history", "Result")
    commits = browser.run(TEXTS % ".revisions a code")
    results = browser.run(TEXTS % ".revisions :is(.badge, .labelled)")
    return {"sources": sources, "problems": sorted(problems), "history": [*map(list, zip(commits, results, strict=True))]}


def test_page_agrees_with_status_and_history_through_a_partial_revert_refusals_and_repairs(tmp_path):
    with cluster_of(2, home=tmp_path) as cluster:
        node, follower = cluster.nodes
        repository = Repository(tmp_path / "ops")
        repository.commit({".stackd.yaml": SETTINGS, "shop.yaml": stack_file(1), "blog.yaml": stack_file(1)})
        node.init()
        follower.join(cluster.token(Role.MANAGER), node.join_address, availability="drain")
        cluster.until_ready(managers=2)
        node.load_image(busybox_image(name="app:1"))
        assert node.cli("source", "add", "main", "--git", repository.path, "--interval", "1h").code == 0
        # The follower runs no tasks. Chromium would abort its requests whenever one adds a network interface.
        follower.where = follower.host_of.enter
        with (
            follower.cli_in_background("ui", "--no-browser") as ui,
            Browser(tmp_path / "browser", enter=follower.host_of.enter) as browser,
        ):
            browser.open(ui.stdout.readline().split()[1], "Applications")

            def push(subject, files):
                commit = repository.commit(files, subject)
                node.cli("sync", "main")
                until = time.monotonic() + 30
                while (page := told_by_page(browser)) != (commands := told_by_commands(node)) and time.monotonic() < until:
                    time.sleep(0.5)
                assert page == commands
                browser.screenshot(tmp_path / f"{subject}-history.png")
                browser.visit("", "Applications")
                browser.screenshot(tmp_path / f"{subject}-overview.png")
                return commit[:7], page

            push("Break", {"shop.yaml": stack_file(2, "exit 1"), "blog.yaml": stack_file(2)})
            browser.visit("history", "Still live in blog")

            _, page = push("Repair", {"shop.yaml": stack_file(3)})
            assert page["sources"] == ["converged"]
            assert "fail" not in f"{browser.run(TEXTS % 'h1, .problem')} {browser.run('document.title')}"

            commit, page = push("Hazard", {"shop.yaml": stack_file("${UNSET}")})
            assert (page["sources"], page["history"][0]) == (["error"], [commit, "refused"])
            assert "${UNSET:-}" in browser.text()
            browser.visit("events", "source error")
            assert [row for row in browser.run(TEXTS % ".events li") if commit in row and "converged" in row] == []

            commit, page = push("Typo", {".stackd.yaml": "revert_grup: alone\n"})
            assert (page["sources"], page["history"][0]) == (["error"], [commit, "refused"])

            needs = SETTINGS + "stacks: {blog: {needs: [shop]}}\n"
            push("Wait", {".stackd.yaml": needs, "shop.yaml": stack_file("${UNSET}"), "blog.yaml": stack_file(4)})
            assert "they follow by themselves; or" in browser.wait_for("changes to blog are waiting for")
