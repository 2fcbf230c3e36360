"""What only several hosts can show, in Chromium under the dashboard's HTTPS host name. Leaves screenshots in `tmp_path`."""

from __future__ import annotations

from contextlib import ExitStack

import pytest

from tests.integration.web.host_name_support import URL, run, status_of, trusting_browser
from tests.support.builders.sources import Repository
from tests.support.hosts.build_client import build_client
from tests.support.hosts.cluster import cluster_of
from tests.support.hosts.dockerd import private_dockerd
from tests.support.hosts.namespaces import network_of_hosts
from tests.support.hosts.node import poll_until
from tests.support.images.archives import busybox_image, docker_archive

pytestmark = [
    pytest.mark.long,
    pytest.mark.needs("root", "net", "haproxy", "chromium", "docker", "git", "busybox"),
    pytest.mark.timeout(900),
]

SECONDS = 120
SHOP = """
name: shop
x-stackd: {executor: container}
services:
  web:
    image: busybox:1
    command: [sh, -c, "echo our shop > /tmp/index.html; echo serving; exec httpd -f -p 8000 -h /tmp"]
    deploy: {placement: {constraints: [node.hostname == node1]}, update_config: {monitor: 100ms}}
    x-stackd: {route: "shop.team.test:8000"}
  db:
    image: busybox:1
    command: [sh, -c, "echo row >> /data/table; echo rows=$$(wc -l < /data/table); exec sleep 100000"]
    volumes: [data:/data]
    stop_grace_period: 0s
    deploy: {placement: {constraints: [node.hostname == node2]}, update_config: {monitor: 100ms}}
volumes: {data: {}}
"""
BLOG = """
name: blog
services:
  web: {build: ., command: sleep 100000, stop_grace_period: 0s, deploy: {update_config: {monitor: 0s}}}
"""
TEXTS = "[...document.querySelectorAll('%s')].map(one => one.textContent)"


class Site:
    """Three managers and a builder. node1 is the entry, node2 has the volume, and the browser runs on the drained node3."""

    def __init__(self, cluster, browser):
        self.cluster = cluster
        self.entry = cluster[0]
        self.browser = browser

    def until(self, condition, what):
        poll_until(condition, what, SECONDS, self.browser.text)

    def see(self, view, text):
        self.browser.visit(view, "")
        return self.browser.wait_for(text, SECONDS)

    def agrees_with_status(self):
        shown = self.browser.run(TEXTS % "article.problem h3 > :first-child")
        return sorted(shown) == sorted(problem.what for problem in self.entry.status().problems)

    def photograph(self, path):
        for width, height in ((390, 664), (1366, 657)):
            self.browser.resize(width, height)
            self.browser.screenshot(path.with_name(f"{path.name}-{width}.png"))
            assert self.browser.run("document.documentElement.scrollWidth <= innerWidth")


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    home = tmp_path_factory.mktemp("site")
    with ExitStack() as stack:
        network = stack.enter_context(network_of_hosts(4))
        engine = stack.enter_context(private_dockerd(namespace=network.hosts[-1].namespace, hostname="node4"))
        engine.docker("load", data=busybox_image(form=docker_archive, name="base:1"))
        cluster = stack.enter_context(cluster_of(4, engines=[None, None, None, engine], network=network, started=False))
        cluster[3].environment = build_client(home)
        cluster.start()
        cluster.form(3)
        entry = cluster[0]
        run(entry, "cluster", "update", "--dashboard", "ui.team.test")
        run(entry, "node", "update", "--entry", "on", "node1")
        run(entry, "node", "update", "--availability", "drain", "node3")
        run(entry, "cluster", "ca", "user", "ada", "--role", "admin", "--out", home / "ada.json")
        for node in cluster.nodes[:2]:
            node.load_image(busybox_image(form=docker_archive, name="busybox:1"))
        run(entry, "apply", "-f", entry.write("shop.yaml", SHOP))
        cluster.eventually(lambda: status_of(entry) == 200, f"{URL} is served")
        root = run(entry, "trust", "--print").out
        browser = stack.enter_context(trusting_browser(home, root, entry, host=cluster[2].host_of))
        browser.open(run(entry, "ui", "invite", "ada", "-o", "json").json()["url"], "Applications")
        yield Site(cluster, browser)


def test_host_name_shows_its_certificate_and_traffic_and_links_to_the_site(site, tmp_path):
    browser = site.browser
    site.see("", "shop.team.test")
    dashboard, link = browser.run("[location.href, document.querySelector('.stack .site a').href]")
    assert (dashboard.startswith(URL), link) == (True, "https://shop.team.test/")
    browser.open(link, "our shop")
    browser.open(dashboard, "Applications")
    shown = site.see("names", " ms")
    assert "shop_web:8000" in shown
    assert "until " in shown
    assert "not served" not in shown
    site.photograph(tmp_path / "names")


def test_build_shows_its_log_while_it_runs_and_after_it_fails(site, tmp_path):
    repository = Repository(tmp_path / "blog")
    files = {".stackd.yaml": "build: true\n", "blog.yaml": BLOG}
    step = r"printf '\033[32mcompiled %d\033[0m\n' $((6 * 7))"
    good = repository.commit(files | {"Dockerfile": f"FROM base:1\nRUN {step}\n"}, "Start the blog")
    site.see(f"deployment/blog/{good}", "If you have just pushed")
    run(site.entry, "source", "add", "blog", "--git", repository.path, "--builder", "node4", "--interval", "1s")
    site.browser.wait_for("compiled 42", SECONDS)
    assert site.browser.run(TEXTS % ".build-log .ansi-2") == ["compiled 42"]
    site.browser.wait_for("converged", SECONDS)
    site.photograph(tmp_path / "built")

    endless = repository.commit({"Dockerfile": "FROM base:1\nRUN echo waiting $((6 * 7)); sleep 1000\n"}, "Wait")
    site.see(f"deployment/blog/{endless}", "waiting 42")
    site.photograph(tmp_path / "building")

    repository.commit({"Dockerfile": "FROM base:1\nRUN echo it broke with $((6 * 7)); false\n"}, "Break the build")
    site.see("", "Build failed")
    site.until(site.agrees_with_status, "the cards are the problems of status")
    site.photograph(tmp_path / "overview")
    site.browser.activate("Build log")
    site.until(lambda: "it broke with 42" in str(site.browser.run(TEXTS % ".build-log")), "the log has the cause")
    site.photograph(tmp_path / "build-failed")
    run(site.entry, "source", "rm", "blog", "--with-stacks")


def test_lost_node_shows_with_its_volume_and_the_log_says_what_it_omits(site, tmp_path):
    lost = site.cluster[1]
    assert "shop_db.1" in site.see("volumes", "shop_data")
    site.see("stack/shop", "rows=1")
    lost.clear()
    site.browser.wait_for("is not connected", SECONDS)
    site.browser.wait_for("node2 (down)", SECONDS)
    site.photograph(tmp_path / "stack")
    site.see("volumes", "node2 (down)")
    site.photograph(tmp_path / "volumes")
    site.see("nodes", "down")
    site.photograph(tmp_path / "nodes")
    site.see("", "node2")
    site.until(site.agrees_with_status, "the cards are the problems of status")
    site.photograph(tmp_path / "overview")

    assert "rows=1" not in site.see("stack/shop", "serving")
    lost.start()
    site.browser.wait_for("rows=2", SECONDS)
    site.until(lambda: "is not connected" not in site.browser.text(), "the warning is gone")
    assert sorted(site.browser.run(TEXTS % ".logs li > span")) == ["rows=1", "rows=2", "serving"]


def test_lost_quorum_shows_the_last_state_and_refuses_actions_until_it_is_back(site, tmp_path):
    browser, lost = site.browser, site.cluster.nodes[1:3]
    site.see("stack/shop/shop_web", "serving")
    for node in lost:
        node.kill()
    browser.wait_for("no leader; this is the last state", SECONDS)
    browser.wait_for("The log can't be read", SECONDS)
    site.photograph(tmp_path / "service")
    browser.activate("Restart…")
    site.until(lambda: "leader" in str(browser.run(TEXTS % "dialog .error-message")), "the dialog says why it can't plan")
    assert browser.run("document.querySelector('dialog [type=submit]').ariaDisabled") == "true"
    site.photograph(tmp_path / "dialog")
    browser.press("Escape")

    for node in lost:
        node.start_soon()
    site.cluster.until_ready(managers=3)
    site.until(lambda: not any(text in browser.text() for text in ("No connection", "can't be read")), "the page is live")
    browser.activate("Restart…")
    browser.wait_for("1 started, 1 stopped", SECONDS)
    browser.press("Enter")
    site.until(lambda: browser.run(TEXTS % ".logs li > span") == ["serving"] * 2, "the pane shows the new task")
