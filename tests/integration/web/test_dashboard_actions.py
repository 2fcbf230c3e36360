"""Every action of the dashboard, by keyboard in Chromium, as each kind of user, through a follower of a real cluster."""

from __future__ import annotations

import json
import re
import threading
from contextlib import ExitStack
from functools import partial
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from stackd.api.control.releases import RELEASES, ReleasesRequest
from stackd.api.control.service import SYNC, SyncRequest
from stackd.api.rpc.method import Empty
from stackd.engine.state.values import Role
from stackd.web.actions import ACTIONS
from tests.support.builders.sources import Repository
from tests.support.clients.browser import Browser
from tests.support.hosts.cluster import cluster_of
from tests.support.hosts.node import poll_until
from tests.support.images.archives import busybox_image

pytestmark = [pytest.mark.needs("chromium", "root", "net", "git"), pytest.mark.long]

USERS = {"viewer": ("viewer",), "limited": ("deployer", "--stacks", "shop"), "admin": ("admin",)}
FOR_LIMITED = {"scale", "restart", "rollback", "pause", "resume", "run", "stop", "start"}
WEB = "stack/shop/shop_web"
SEND = "import('./js/requests.js').then(requests => requests.post('%s', %s))"


def stack_file(image, replicas=1, delay="0s"):
    return f"""services:
  web:
    image: {image}
    command: [sleep, "3600"]
    environment: {{PASSWORD: hunter2}}
    stop_grace_period: 100ms
    deploy: {{replicas: {replicas}, update_config: {{monitor: 100ms, delay: {delay}}}, rollback_config: {{monitor: 100ms}}}}
  report:
    image: app:1
    command: ["true"]
    deploy: {{mode: replicated-job}}
    x-stackd: {{run: {{schedule: by-hand}}}}
"""


class Chat(BaseHTTPRequestHandler):
    def do_POST(self):
        self.server.messages.append(self.rfile.read(int(self.headers["Content-Length"])).decode())
        self.send_response(204)
        self.end_headers()


class Team:
    """A leader that runs `shop` and `blog` from git, and a browser in which each of `USERS` is signed in at a follower."""

    def __init__(self, cluster, home, cleanup):
        node, follower = cluster.nodes
        self.node, self.repository, self.homes = node, Repository(home / "ops"), {}
        self.first = self.repository.commit({"shop.yaml": stack_file("app:1"), "blog.yaml": stack_file("app:1")})
        node.options = (*node.options, "--ui-addr", f"{node.host_of.address}:8443")
        cluster.start()
        node.init()
        follower.join(cluster.token(Role.MANAGER), node.join_address, availability="drain")
        cluster.until_ready(managers=2)
        for release in range(1, 7):
            node.load_image(busybox_image(name=f"app:{release}"))
        self.cli("source", "add", "main", "--git", self.repository.path, "--interval", "1h")
        # The follower runs no tasks. Chromium would abort its requests whenever one adds a network interface.
        self.browser = cleanup.enter_context(
            Browser(home / "browser", enter=follower.host_of.enter, more=("--ignore-certificate-errors",))
        )
        node.where = follower.host_of.enter
        for user, role in USERS.items():
            self.cli("cluster", "ca", "user", user, "--role", *role, "--out", home / user)
            remote = ("--context", home / user, "--host", f"tcp://{follower.address}")
            ui = cleanup.enter_context(node.cli_in_background("ui", "--no-browser", *remote))
            self.browser.open(ui.stdout.readline().split()[1], f"{user} ")
            self.homes[user] = self.browser.run("location.href")

    def cli(self, *arguments):
        done = self.node.cli(*arguments)
        assert done.code == 0, done.err
        return done.out

    def call(self, method, request=None):
        with self.node.client() as client:
            return client.call(method, request or Empty())

    def push(self, files):
        commit = self.repository.commit(files, "Change the shop")
        self.call(SYNC, SyncRequest(source="main"))
        return commit

    def become(self, user):
        self.browser.reset()
        self.browser.open(self.homes[user], "Applications")

    def running(self):
        return {task.id for task in self.node.running_tasks() if task.service == "shop_web"}

    def plan(self, view, button, typed=""):
        """Open the dialog of an action, and return its plan."""
        browser = self.browser
        browser.visit(view, button)
        browser.run("document.getElementById('main').focus()")
        browser.activate(button)
        if typed:
            browser.run("document.activeElement.select()")
            browser.write(typed)
        shown = "document.querySelector('dialog .description :is(pre, .error-message)')?.textContent"
        return self.node.eventually(lambda: browser.run(shown), f"{button} has a plan")

    def confirm(self):
        self.browser.press("Enter")
        is_closed = partial(self.browser.run, "!document.querySelector('dialog').open")
        poll_until(is_closed, "the action is accepted", 60, self.browser.text)

    def act(self, view, button, preview, effect, typed=""):
        """Confirm an action whose plan contains `preview`. Wait until `effect` is true of the service `shop_web`, and as many
        of its tasks have started and stopped as the plan said.
        """
        plan, before = self.plan(view, button, typed), self.running()
        assert preview in plan
        assert not effect(self.node.services().get("shop_web"))
        self.confirm()
        self.node.until(lambda services: effect(services.get("shop_web")), f"{button} has done: {preview}")
        for counts in re.findall(r"~ shop_web\n(?: .*\n)*? +tasks: (\d+) started, (\d+) stopped", plan):
            planned = tuple(map(int, counts))
            self.node.eventually(
                lambda planned=planned: (len((now := self.running()) - before), len(before - now)) == planned, plan
            )

    def release(self, image):
        commit = self.push({"shop.yaml": stack_file(image)})
        self.node.converged("shop_web")
        return commit


@pytest.fixture(scope="module")
def team(tmp_path_factory):
    with cluster_of(2, started=False) as cluster, ExitStack() as cleanup:
        yield Team(cluster, tmp_path_factory.mktemp("team"), cleanup)


@pytest.mark.parametrize(
    ("user", "stack", "allowed"), [("viewer", "shop", ()), ("limited", "shop", FOR_LIMITED), ("limited", "blog", ())]
)
def test_other_actions_are_refused(team, user, stack, allowed):
    team.become(user)
    params = {"service": f"{stack}_web", "source": "main", "commit": team.first, "node": "node1"}
    for action in sorted(ACTIONS.difference(allowed)):
        for target in (params, {"stack": stack}) if action in ("restart", "stop", "start") else (params,):
            for plan in ("", "digest"):
                reply = team.browser.run(SEND % (f"do/{action}", json.dumps(target | {"plan": plan})))
                assert reply.get("code") == "api.access.denied", action


def test_refused_action_says_why_and_cannot_be_confirmed(team):
    team.become("limited")
    assert "limited to the stacks shop" in team.plan("stack/shop", "Sync…")
    assert team.browser.run("document.activeElement.ariaDisabled") == "true"
    team.become("viewer")
    for view, button in (("", "Sync now"), ("stack/shop", "Restart…"), (WEB, "Scale…"), ("nodes", "Drain…")):
        team.browser.visit(view, button)
        team.browser.activate(button)
        team.browser.wait_for("your role is viewer")
        team.browser.press("Escape")
        assert "your role is viewer" in team.browser.run("document.activeElement.title")


def test_changed_plan_is_shown_instead_of_being_run(team):
    team.release("app:1")
    team.become("admin")
    team.repository.commit({"shop.yaml": stack_file("app:2")})
    assert "app:2" in team.plan("", "Sync now")
    team.repository.commit({"shop.yaml": stack_file("app:3")})
    team.browser.press("Enter")
    assert "nothing was done" in team.browser.wait_for("app:3")
    assert team.node.services()["shop_web"].image == "app:1"
    team.browser.run("document.querySelector('dialog [type=submit]').click()")
    assert sum("do/sync" in url for url in team.browser.requested_urls) == 1
    team.browser.press(" ")
    team.browser.press("Tab")
    team.confirm()
    assert team.node.services()["shop_web"].image == "app:3"


@pytest.mark.parametrize("user", USERS)
def test_definition_hides_values_from_a_viewer(team, user):
    team.become(user)
    team.browser.visit(WEB, "Placement")
    team.browser.activate("Deployed definition")
    assert ("hunter2" in team.browser.wait_for("PASSWORD")) == (user != "viewer")


@pytest.mark.parametrize("user", ["limited", "admin"])
def test_service_actions_do_what_their_plans_say(team, user):
    for image in ("app:1", "app:2"):
        team.release(image)
    team.become(user)
    team.act(WEB, "Roll back…", "image: app:2 -> app:1", lambda web: web.image == "app:1" and web.converged)
    for view in (WEB, "stack/shop"):
        old = team.running()
        team.act(view, "Restart…", "1 started, 1 stopped", lambda web, old=old: web.converged and team.running() != old)
    team.act(WEB, "Scale…", "deploy.replicas: 1 -> 2", lambda web: web.running == 2, typed="2")
    for view in (WEB, "stack/shop"):
        team.act(view, "Stop…", "0 started, 2 stopped", lambda web: web.health == "stopped")
        assert team.node.services()["shop_report"].stopped == (view != WEB)
        team.act(view, "Start…", "2 started, 0 stopped", lambda web: web.running == 2)
    runs = team.node.services()["shop_report"].iteration
    team.act("stack/shop", "Run now…", "1 started", lambda _: team.node.services()["shop_report"].iteration == runs + 1)
    team.push({"shop.yaml": stack_file("app:3", 2, delay="20s")})
    team.node.until(lambda services: services["shop_web"].rollout.done == 1, "the update is half done")
    team.act(WEB, "Pause", "paused", lambda web: web.rollout.state == "paused")
    team.act(WEB, "Resume", "1 started, 1 stopped", lambda web: web.rollout.state != "paused")


def test_button_of_a_problem_rolls_back_the_stack_as_its_hint_does(team):
    team.push({"shop.yaml": stack_file("app:3", 2)})
    team.node.converged("shop_web")
    team.push({"shop.yaml": stack_file("app:4", 2, delay="60s")})
    team.cli("service", "pause", "shop_web")
    team.become("limited")
    team.act("stack/shop", "Roll back…", "app:4 -> app:3", lambda web: web.image == "app:3" and web.converged)
    assert team.node.status().sources[0].held_stacks == ("shop",)


def test_limited_deployer_rolls_a_stack_back_to_a_release_and_retries(team):
    team.release("app:5")
    number = team.call(RELEASES, ReleasesRequest(stack="shop")).items[0].number
    team.release("app:6")
    team.become("limited")
    team.act("stack/shop", f"Roll back to {number}…", "app:6 -> app:5", lambda web: web.image == "app:5" and web.converged)
    team.browser.wait_for(f"back to release {number}")
    team.act("stack/shop", f"Retry {number + 1}…", "app:5 -> app:6", lambda web: web.image == "app:6" and web.converged)


def test_source_and_node_actions_do_what_their_plans_say(team):
    def runs(image):
        return lambda web: web.image == image and web.converged

    team.become("admin")
    earlier = team.repository.commit({"shop.yaml": stack_file("app:4")})
    team.act("", "Sync now", "app:4", runs("app:4"))
    team.release("app:5")
    team.act(f"deployment/main/{earlier}", "Roll back to this…", "app:5 -> app:4", runs("app:4"))
    team.act("", "Retry…", "app:5", runs("app:5"))
    team.act("nodes", "Drain…", "0 started, 1 stopped", lambda web: web.running == 0)
    # Until the page shows that drain, the first "Activate…" is the follower's.
    team.node.eventually(lambda: "Drain…" not in team.browser.text(), "the page shows both nodes as drained")
    team.act("nodes", "Activate…", "1 started, 0 stopped", lambda web: web.running == 1)
    team.push({"shop.yaml": None, "blog.yaml": None, "README.md": "empty"})
    team.act("", "Remove stacks…", "remove stack shop", lambda web: web is None)
    team.cli("source", "update", "main", "--approval", "manual")
    waiting = team.push({"shop.yaml": stack_file("app:6")})
    team.act(f"deployment/main/{waiting}", "Approve…", "Change the shop (Ann", lambda web: web and web.image == "app:6")


def test_approve_shows_a_commit_that_the_source_has_not_polled_yet(team):
    team.cli("source", "update", "main", "--approval", "manual")
    team.push({"shop.yaml": stack_file("app:2")})
    team.become("admin")
    assert "stackd approve" not in team.plan("", "Approve…")
    newer = team.repository.commit({"shop.yaml": stack_file("app:3")})
    team.browser.press("Enter")
    shown = team.browser.wait_for(f"This is now the plan of {newer[:7]}", 60)
    assert "app:3" in shown
    assert "stackd sync" not in shown
    assert team.node.status().sources[0].awaits == newer
    team.browser.press(" ")
    team.browser.press("Tab")
    team.confirm()
    team.node.until(lambda services: "shop_web" in services and services["shop_web"].image == "app:3", "it is deployed")


def test_scale_mentions_self_heal_where_it_applies(team):
    team.cli("source", "update", "main", "--approval", "automatic")
    for setting in ("10m", "off"):
        team.push({".stackd.yaml": f"self_heal: {setting}", "shop.yaml": stack_file("app:3")})
        team.become("admin")
        plan = team.plan(WEB, "Scale…", typed="2")
        assert ("self_heal undoes changes by hand in shop after 10m" in plan) == (setting == "10m")


def test_limited_deployer_syncs_a_source_that_has_only_their_stacks(team):
    (team.repository.path / "blog.yaml").unlink(missing_ok=True)
    team.cli("source", "update", "main", "--approval", "automatic")
    team.release("app:1")
    team.repository.commit({"shop.yaml": stack_file("app:2")})
    team.become("limited")
    team.act("", "Sync now", "app:2", lambda web: web.image == "app:2" and web.converged)


def test_link_in_a_notification_leads_to_the_log_of_the_failed_task(team, tmp_path):
    with team.node.host_of.call(lambda: HTTPServer(("127.0.0.1", 0), Chat)) as chat, ExitStack() as cleanup:
        chat.messages = []
        threading.Thread(target=chat.serve_forever).start()
        cleanup.callback(chat.shutdown)
        (tmp_path / "url").write_text(f"http://127.0.0.1:{chat.server_port}/hook")
        team.cli("secret", "create", "chat", tmp_path / "url")
        crash = stack_file("app:1").replace('[sleep, "3600"]', '[sh, -c, "echo port $$((79 + 1)) is taken; exit 3"]')
        commit = team.push({".stackd.yaml": "notify: [chat]", "shop.yaml": crash.replace("monitor: 100ms", "monitor: 10s")})
        link = team.node.eventually(lambda: re.search(rf"https://\S+?{commit}", str(chat.messages)), "a message has a link")
    team.browser.open(re.search(r"https://\S+", team.cli("ui", "invite", "viewer"))[0], "Applications")
    team.browser.reset()
    shown = team.browser.open(link[0], "port 80 is taken")
    assert all(text in shown for text in ("Change the shop", commit[:7], "Ann", "command", "Timeline", "Failed tasks"))
