"""Every action of the dashboard, by keyboard in Chromium, as each kind of user of a real daemon with a git source."""

from __future__ import annotations

import json
from contextlib import ExitStack

import pytest

from stackd.api.control.service import SYNC, SyncRequest
from stackd.api.rpc.method import Empty
from stackd.web.actions import ACTIONS
from tests.support.builders.sources import Repository
from tests.support.clients.browser import Browser
from tests.support.hosts.cluster import cluster_of
from tests.support.images.archives import busybox_image

pytestmark = [pytest.mark.needs("chromium", "root", "net", "git"), pytest.mark.long]

USERS = {"viewer": ("viewer",), "limited": ("deployer", "--stacks", "shop"), "admin": ("admin",)}
FOR_LIMITED = {"scale", "restart", "rollback", "pause", "resume", "run", "stop", "start"}
WEB = "stack/shop/shop_web"
SEND = "import('./js/requests.js').then(requests => requests.post('do/%s', %s))"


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


class Team:
    """A node that deploys `shop` and `blog` from git, and a browser in which each of `USERS` is signed in."""

    def __init__(self, node, home, cleanup):
        self.node, self.repository, self.homes = node, Repository(home / "ops"), {}
        self.first = self.repository.commit({"shop.yaml": stack_file("app:1"), "blog.yaml": stack_file("app:1")})
        self.cli("cluster", "init", "--listen-addr", node.address, "--advertise-addr", node.address)
        for release in range(1, 7):
            node.load_image(busybox_image(name=f"app:{release}"))
        self.cli("source", "add", "main", "--git", self.repository.path, "--interval", "1h")
        self.browser = cleanup.enter_context(Browser(home / "browser", enter=node.host_of.enter))
        node.where = node.host_of.enter
        for user, role in USERS.items():
            self.cli("cluster", "ca", "user", user, "--role", *role, "--out", home / user)
            remote = ("--context", home / user, "--host", f"tcp://{node.address}")
            ui = cleanup.enter_context(node.cli_in_background("ui", "--no-browser", *remote))
            self.browser.open(ui.stdout.readline().split()[1], f"{user} ")
            self.homes[user] = self.browser.run("location.href")

    def cli(self, *arguments):
        done = self.node.cli(*arguments)
        assert done.code == 0, done.err

    def call(self, method, request=None):
        with self.node.client() as client:
            return client.call(method, request or Empty())

    def push(self, files):
        commit = self.repository.commit(files, "Change the shop")
        self.call(SYNC, SyncRequest(source="main"))
        return commit

    def become(self, user):
        self.browser.reset()
        self.browser.open(self.homes[user], "Stacks")

    def act(self, view, button, preview, effect, typed=""):
        """Confirm an action once its plan contains `preview`, and wait until `effect` is true of the service `shop_web`."""
        browser, eventually = self.browser, self.node.eventually
        browser.visit(view, button)
        browser.activate(button)
        if typed:
            browser.run("document.activeElement.select()")
            browser.write(typed)
        assert preview in eventually(lambda: browser.run("document.querySelector('dialog pre')?.textContent"), "it has a plan")
        assert not effect(self.node.services().get("shop_web"))
        browser.press("Enter")
        eventually(lambda: browser.run("!document.querySelector('dialog').open"), f"{button} is accepted")
        self.node.until(lambda services: effect(services.get("shop_web")), f"{button} has done: {preview}")


@pytest.fixture(scope="module")
def team(tmp_path_factory):
    with cluster_of(1) as cluster, ExitStack() as cleanup:
        yield Team(cluster.nodes[0], tmp_path_factory.mktemp("team"), cleanup)


@pytest.mark.parametrize(
    ("user", "stack", "allowed"), [("viewer", "shop", ()), ("limited", "shop", FOR_LIMITED), ("limited", "blog", ())]
)
def test_other_actions_are_refused(team, user, stack, allowed):
    team.become(user)
    params = {"service": f"{stack}_web", "source": "main", "commit": team.first, "node": "node1"}
    for action in sorted(ACTIONS.keys() - allowed):
        for target in (params, {"stack": stack}) if action in ("stop", "start") else (params,):
            assert team.browser.run(SEND % (action, json.dumps(target)))["code"] == "api.access.denied", action


@pytest.mark.parametrize("user", USERS)
def test_definition_hides_values_from_a_viewer(team, user):
    team.become(user)
    team.browser.visit(WEB, "Placement")
    team.browser.activate("Deployed definition")
    assert ("hunter2" in team.browser.wait_for("PASSWORD")) == (user != "viewer")


@pytest.mark.parametrize("user", ["limited", "admin"])
def test_service_actions_do_what_their_plans_say(team, user):
    for image in ("app:1", "app:2"):
        team.push({"shop.yaml": stack_file(image)})
        team.node.converged("shop_web")
    team.become(user)
    team.act(WEB, "Roll back…", "image: app:2 -> app:1", lambda web: web.image == "app:1" and web.converged)
    (old,) = team.node.tasks("shop_web")
    team.act(WEB, "Restart…", "1 started, 1 stopped", lambda web: web.converged and team.node.tasks(web.name)[0].id != old.id)
    team.act(WEB, "Scale…", "deploy.replicas: 1 -> 2", lambda web: web.running == 2, typed="2")
    for view in (WEB, "stack/shop"):
        team.act(view, "Stop…", "0 started, 2 stopped", lambda web: web.health == "stopped")
        assert team.node.services()["shop_report"].stopped == (view != WEB)
        team.act(view, "Start…", "2 started, 0 stopped", lambda web: web.running == 2)
    runs = team.node.services()["shop_report"].iteration
    team.act("stack/shop", "Run now…", "1 started", lambda _: team.node.services()["shop_report"].iteration == runs + 1)
    team.push({"shop.yaml": stack_file("app:3", 2, delay="1m")})
    team.node.until(lambda services: services["shop_web"].rollout.done == 1, "the update is half done")
    team.act(WEB, "Pause", "paused", lambda web: web.rollout.state == "paused")
    team.act(WEB, "Resume", "1 started, 1 stopped", lambda web: web.rollout.state != "paused")


def test_source_and_node_actions_do_what_their_plans_say(team):
    def runs(image):
        return lambda web: web.image == image and web.converged

    team.become("admin")
    earlier = team.repository.commit({"shop.yaml": stack_file("app:4")})
    team.act("", "Sync now", "app:4", runs("app:4"))
    team.push({"shop.yaml": stack_file("app:5")})
    team.node.converged("shop_web")
    team.act(f"deployment/main/{earlier}", "Roll back to this…", "app:5 -> app:4", runs("app:4"))
    team.act("", "Resume source…", "app:5", runs("app:5"))
    team.act("nodes", "Drain…", "0 started, 1 stopped", lambda web: web.running == 0)
    team.act("nodes", "Activate…", "1 started, 0 stopped", lambda web: web.running == 1)
    team.push({"shop.yaml": None, "blog.yaml": None, "README.md": "empty"})
    team.act("", "Remove stacks…", "remove stack shop", lambda web: web is None)
    team.cli("source", "update", "main", "--approval", "manual")
    waiting = team.push({"shop.yaml": stack_file("app:6")})
    team.act(f"deployment/main/{waiting}", "Approve…", "Change the shop (Ann", lambda web: web and web.image == "app:6")
