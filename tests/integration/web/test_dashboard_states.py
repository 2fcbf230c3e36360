"""The page beside `stackd status` and `stackd history`, after each step of several histories on a real cluster."""

from __future__ import annotations

import json
import time

import pytest

from stackd.api.control.history import describe_result
from stackd.api.control.service import HISTORY, HistoryRequest
from stackd.engine.state.values import Role
from tests.integration.web.delivery_support import TEXTS
from tests.support.builders.sources import Repository
from tests.support.clients.browser import Browser
from tests.support.hosts.cluster import cluster_of
from tests.support.images.archives import busybox_image

pytestmark = pytest.mark.needs("chromium", "root", "net", "git")

SETTINGS = "on_failure: revert\nrevert_group: alone\n"
PATIENCE_SECONDS = 90

CARDS = """[...document.querySelectorAll('.problem')].map(card => ({
    what: [...card.querySelectorAll('h3 > :first-child, [aria-label=Consequences] li')].map(one => one.textContent),
    needsAction: card.matches('.bad, .decision'),
    text: card.textContent,
}))"""
ROWS = """[...document.querySelectorAll('.revisions > li')].map(row => [
    ...['a code', '.badge, .labelled'].map(part => row.querySelector(part).textContent),
    [...row.querySelectorAll('.stack-results li')]
        .map(one => `${one.firstChild.textContent} ${one.querySelector('.badge').textContent}`).sort(),
])"""
LOSE_NEXT_RESPONSE = """{
    const real = fetch;
    window.fetch = async (path, options) => {
        const response = await real(path, options);
        if (!path.startsWith('do/')) return response;
        window.fetch = real;
        throw new TypeError('lost');
    };
}"""


def stack_file(version, command="trap 'exit 0' TERM; sleep 3600 & wait", failure_action=""):
    action = f", failure_action: {failure_action}" if failure_action else ""
    monitor = "1m" if "exit 1" in command else "100ms"  # a slow host must not miss the crash
    return f"""services:
  web:
    image: app:1
    command: [sh, -c, "{command} # {version}"]
    deploy: {{update_config: {{monitor: {monitor}{action}}}, rollback_config: {{monitor: 100ms}}}}
"""


def row_of(entry):
    result = describe_result(entry)
    return [entry.commit[:7], result, sorted(f"{line.stack} {line.state.replace('_', ' ')}" for line in entry.stacks)]


class Story:
    """A source on a real cluster, and a browser on its dashboard."""

    def __init__(self, node, repository, browser, folder):
        self.node = node
        self.repository = repository
        self.browser = browser
        self.folder = folder

    def push(self, subject, files, *, until):
        commit = self.repository.commit(files, subject)
        self.node.cli("sync", "main")
        self.compare(subject, until=until)
        return commit

    def repair(self, files):
        self.repository.commit(files, "Repair")
        assert self.node.cli("sync", "main", "--wait").code == 0
        self.compare("Repair", until="Repair")
        assert [problem for problem in self.status["problems"] if problem["source"]] == []
        assert self.texts(".stage .badge") == ["converged"]

    def compare(self, step, *, until):
        """Wait for a text on the overview, and then until the page says what the commands do. Leaves screenshots."""
        self.browser.visit("", "Applications")
        self.browser.wait_for(until, PATIENCE_SECONDS)
        deadline = time.monotonic() + PATIENCE_SECONDS
        while True:
            commands = self._told_by_commands()
            page = self._told_by_page()
            if page == commands or time.monotonic() > deadline:
                break
            time.sleep(1)
        assert page == commands
        self.history = page["history"]
        self.browser.screenshot(self.folder / f"{step[:20]}-history.png")
        self.browser.visit("", "Applications")
        self.browser.screenshot(self.folder / f"{step[:20]}-overview.png")

    def look(self, view, text, name):
        """Return the text of a view, which must fit a phone too. Leaves screenshots."""
        self.browser.visit(view, text)
        for width in (390, 1280):
            self.browser.resize(width)
            self.browser.screenshot(self.folder / f"{name}-{width}.png")
            assert self.browser.run("document.documentElement.scrollWidth <= innerWidth")
        return self.browser.text()

    def open_dialog(self, button, text):
        self.browser.run("document.getElementById('main').focus()")
        self.browser.activate(button)
        self.node.eventually(lambda: text in self.texts("dialog")[0] and self.texts("dialog .plan"), f"the plan says: {text}")

    def texts(self, selector):
        return self.browser.run(TEXTS % selector)

    def _told_by_commands(self):
        self.status = json.loads(self.node.cli("status", "-o", "json").out)
        with self.node.client() as client:
            entries = client.call(HISTORY, HistoryRequest(passed=True, entries=True)).entries
        problems = self.status["problems"]
        (source,) = self.status["sources"]
        is_well = not problems and (self.status["health"], self.status["sync"]) == ("healthy", "synced")
        return {
            "source": [source["standing"].replace("_", " ").replace("-", " ")],
            "problems": sorted(problem["what"] for problem in problems),
            "needs action": any(problem["level"] == "act" for problem in problems),
            "is well": is_well,
            "missing remedies": [],
            "history": [row_of(entry) for entry in entries if not entry.newer],
        }

    def _told_by_page(self):
        browser = self.browser
        browser.visit("", "Applications")
        cards = browser.run(CARDS)
        remedies = (problem["next"] for problem in self.status["problems"] if not problem["is_consequence"])
        choices = [choice.replace("`", "") for remedy in remedies for choice in remedy.split("; or ")]
        told = {
            "source": self.texts(".stage .badge"),
            "problems": sorted(what for card in cards for what in card["what"]),
            "needs action": any(card["needsAction"] for card in cards),
            "is well": self.texts("h1") == ["All stacks are healthy"],
            "missing remedies": [choice for choice in choices if not any(choice in card["text"] for card in cards)],
        }
        browser.visit("history", "Result")
        return {**told, "history": browser.run(ROWS)}


@pytest.fixture
def story(tmp_path):
    with cluster_of(2, home=tmp_path) as cluster:
        node, follower = cluster.nodes
        repository = Repository(tmp_path / "ops")
        repository.commit({".stackd.yaml": SETTINGS, "shop.yaml": stack_file(1), "blog.yaml": stack_file(1)})
        node.init()
        follower.join(cluster.token(Role.MANAGER), node.join_address, availability="drain")
        cluster.until_ready(managers=2)
        node.load_image(busybox_image(name="app:1"))
        assert node.cli("source", "add", "main", "--git", repository.path, "--interval", "1h").code == 0
        assert node.cli("sync", "main", "--wait").code == 0
        # The follower runs no tasks. Chromium would abort its requests whenever one adds a network interface.
        follower.where = follower.host_of.enter
        with (
            follower.cli_in_background("ui", "--no-browser") as ui,
            Browser(tmp_path / "browser", enter=follower.host_of.enter) as browser,
        ):
            browser.open(ui.stdout.readline().split()[1], "Applications")
            yield Story(node, repository, browser, tmp_path)


def test_a_partial_revert_a_hazard_and_their_repair(story):
    broken = {"shop.yaml": stack_file(2, "exit 1"), "blog.yaml": stack_file(2)}
    commit = story.push("Break", broken, until="failed and was rolled back")
    story.browser.visit(f"deployment/main/{commit}", "Timeline")
    story.browser.wait_for("Still live in blog", PATIENCE_SECONDS)
    story.compare("Revert", until="shop is back on release")
    assert [commit[:7], ["blog converged", "shop rolled back"]] in [[row[0], row[2]] for row in story.history]

    commit = story.push("Hazard", {"shop.yaml": stack_file("${UNSET} ${OTHER}")}, until="is waiting for a correction")
    assert story.history[0][:2] == [commit[:7], "refused"]
    choices = story.texts("[aria-label=Choices]")
    assert ["${UNSET:-}" in choices[0], "${OTHER:-}" in choices[1]] == [True, True]
    events = json.dumps([line for line in story.node.cli("events").out.splitlines() if commit[:7] in line])
    assert "not deployed: shop" in events
    assert "converged" not in events

    story.repair({"shop.yaml": stack_file(3)})
    assert story.texts(".problem.bad") == []
    assert "attention" not in story.browser.run("document.title")


@pytest.mark.long
def test_a_refused_commit_and_a_stack_that_waits_for_another(story):
    browser = story.browser
    commit = story.push("Typo", {".stackd.yaml": "revert_grup: alone\n"}, until="cannot be synced")
    assert story.history[0][:2] == [commit[:7], "refused"]
    browser.press("k", control=True)
    browser.write("no such thing")
    browser.wait_for("Nothing was found")
    browser.run("document.querySelector('dialog input').select()")
    browser.write(commit[:12])
    browser.wait_for(f"{commit[:7]} Typo\ncommit main")
    browser.press("Enter")
    assert "revert_grup" in browser.wait_for("not deployed")
    browser.visit("events", "source error")
    browser.activate("Failures")
    assert "source error" in story.texts(".events .kind")

    needs = SETTINGS + "stacks: {blog: {needs: [shop]}}\n"
    files = {".stackd.yaml": needs, "shop.yaml": stack_file("${UNSET}"), "blog.yaml": stack_file(4)}
    story.push("Wait", files, until="changes to blog are waiting for")
    assert "stackd approve main --now --stack blog" in story.texts(".problem.warn [aria-label=Choices] li")[1]
    assert story.texts(".problem.warn a.button") == ["Changes", "Open shop"]
    browser.activate("Changes")
    assert "Waiting changes" in browser.wait_for("update blog_web")
    browser.screenshot(story.folder / "plan.png")

    story.repair({"shop.yaml": stack_file(4)})


@pytest.mark.long
def test_a_failure_that_stays_and_the_rollback_of_its_service(story):
    broken = stack_file(2, "echo no such table; exit 1", failure_action="pause")
    story.push("Break", {".stackd.yaml": "on_failure: keep\n", "shop.yaml": broken}, until="update paused")

    assert story.node.cli("service", "rollback", "shop_web", "--override").code == 0
    story.compare("Rescue", until="shop_web was rolled back by hand")
    (card,) = story.texts(".problem")
    assert "no such table" in card
    assert "sync" not in f"{card} {story.status['problems'][0]['next']}".lower()
    assert sorted(story.texts(".state")) == ["Live", "Rolled back"]

    story.repair({"shop.yaml": stack_file(3)})


@pytest.mark.long
def test_an_approval_and_the_rollback_of_its_commit(story):
    browser = story.browser
    assert story.node.cli("source", "update", "main", "--approval", "manual").code == 0
    files = {"shop.yaml": stack_file(1) + "    environment: {MODE: live}\n"}
    commit = story.push("Wait", files, until="1 decision is waiting")
    assert story.history[0][:2] == [commit[:7], "waiting"]
    assert sorted(story.texts(".state")) == ["Live", "Needs approval"]
    browser.activate("Changes")
    assert "Waiting changes" in browser.wait_for("MODE")
    browser.screenshot(story.folder / "plan.png")

    assert story.node.cli("approve", "main").code == 0
    story.compare("Approve", until="All stacks are healthy")
    assert story.node.cli("rollback", "--yes").code == 0
    story.compare("Rollback", until="was rolled back to")
    browser.visit("history", "MODE removed")
    browser.run("[...document.querySelectorAll('input[name=from]')].at(-1).click()")
    browser.wait_for("No differences")
    browser.visit("events", "Failures")
    browser.run("document.querySelector('input[type=search]').focus()")
    browser.write("after the rollback")
    browser.wait_for("all services have converged after the rollback")
    browser.write(" and more")
    browser.wait_for("No event matches")


@pytest.mark.long
def test_a_rollback_whose_response_is_lost_and_the_reasons_that_follow(story):
    browser = story.browser
    for version in (2, 3):
        story.repair({"shop.yaml": stack_file(version)})
    commit = story.push(
        "Break", {".stackd.yaml": "on_failure: keep\n", "shop.yaml": stack_file(4, "exit 1", "pause")}, until="paused"
    )
    story.look("stack/shop", "Last that worked", "paused")
    assert story.texts(".releases td:last-child b").count("Current ") == 1

    story.open_dialog("Roll back…", "Roll shop back to release 3?")
    browser.run(LOSE_NEXT_RESPONSE)
    browser.press("Enter")
    browser.wait_for("shop is already back on release 3")
    browser.screenshot(story.folder / "already.png", whole=False)
    browser.run("document.querySelector('dialog [type=submit]').click()")
    browser.activate("Close")
    assert sum("do/release" in url for url in browser.requested_urls) == 1

    assert story.node.cli("source", "suspend", "main").code == 0
    story.look("stack/shop", "Resume source…", "reasons")
    assert story.texts(".reasons button") == ["Resume source…", "Retry 4…"]
    story.open_dialog("Resume source…", "stay rolled back")
    browser.press("Enter")
    story.node.eventually(lambda: story.texts(".reasons button") == ["Retry 4…"], "only the rollback is left")
    story.node.eventually(lambda: browser.run("document.activeElement.id") == "main", "the page has the focus")

    story.compare("Resumed", until="rolled back")
    shown = story.look("history", "Last version that worked", "history")
    assert ("Rollback: " in shown, "by root" in shown) == (True, True)
    browser.run(f"document.querySelector('[aria-label=\"Compare from {commit[:7]}\"]:not(li:first-child *)').click()")
    browser.wait_for(f"Retry {commit[:7]}…")


@pytest.mark.long
def test_a_stack_that_has_never_worked_and_a_commit_that_is_deployed_in_steps(story):
    browser = story.browser
    name = "reporting" * 5
    files = {".stackd.yaml": "stacks: {shop: {approval: manual}}\n", "shop.yaml": stack_file(2), "blog.yaml": stack_file(2)}
    commit = story.push("Steps " + "and more " * 20, files, until="1 decision is waiting")
    story.look("stack/shop", "Approve…", "approval")
    story.open_dialog("Approve…", "shop_web")
    browser.press("Enter")
    story.compare("Approved", until="All stacks are healthy")
    assert [row for row in story.history if row[0] == commit[:7]] == [
        [commit[:7], "converged", ["blog converged", "shop converged"]]
    ]
    story.look(f"deployment/main/{commit}", "Timeline", "steps")
    assert {"blog_web", "shop_web"} <= set(story.texts(".changes a"))

    story.push("New", {f"{name}.yaml": stack_file(1, "exit 1")}, until="Deployment failed")
    assert "Roll back" not in story.look(f"stack/{name}", "Releases", "new")
