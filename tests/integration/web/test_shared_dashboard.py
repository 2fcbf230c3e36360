"""A team uses the dashboard through the cluster's ingress, in Chromium, while managers fail."""

from __future__ import annotations

import pytest

from tests.integration.web.host_name_support import URL, run, status_of, trusting_browser
from tests.support.hosts.cluster import cluster_of
from tests.support.images.archives import busybox_image, docker_archive

pytestmark = [pytest.mark.long, pytest.mark.needs("root", "net", "haproxy", "chromium")]

SIBLING = """
name: shop
x-stackd: {executor: container}
services:
  web:
    image: busybox:1
    deploy: {placement: {constraints: [node.role == worker]}, update_config: {monitor: 100ms}}
    command: [sh, -c, "echo a sibling > /tmp/index.html; exec httpd -f -p 8000 -h /tmp"]
    x-stackd: {route: "*.team.test:8000"}
"""
CSRF = "import('./js/store.js').then((store) => store.csrf())"


def cookie_of(browser):
    (cookie,) = browser._call("Network.getCookies", urls=[URL])["cookies"]
    assert (cookie["name"], cookie["secure"], cookie["httpOnly"]) == ("__Host-stackd", True, True)
    return f"{cookie['name']}={cookie['value']}"


def test_sign_in_survives_a_failover_and_a_lost_quorum_and_ends_when_revoked(tmp_path):
    with cluster_of(4, home=tmp_path) as cluster:
        cluster.form(3)
        entry, first = cluster[3], cluster.leader()
        second, third = (one for one in cluster.nodes[:3] if one is not first)
        for name, role in (("ada", "admin"), ("vic", "viewer")):
            run(first, "cluster", "ca", "user", name, "--role", role, "--out", tmp_path / f"{name}.json")

        def laptop(name, *command):
            return run(entry, *command, "--context", tmp_path / f"{name}.json", "-o", "json").json()

        assert laptop("ada", "cluster", "update", "--dashboard", "ui.team.test", "--name", "Aarhus")["dashboard_url"] == URL
        for node in (entry, third):
            run(first, "node", "update", "--entry", "on", node.name)
        cluster.eventually(lambda: status_of(entry) == status_of(third) == 200, "both entry nodes serve the dashboard")
        entry.load_image(busybox_image(form=docker_archive, name="busybox:1"))
        (tmp_path / "shop.yaml").write_text(SIBLING)
        run(first, "apply", "-f", tmp_path / "shop.yaml", "--timeout", "40s")

        with trusting_browser(tmp_path, run(first, "trust", "--print").out, entry) as browser:
            browser.open(URL, "stackd ui login")
            browser.open(laptop("vic", "ui", "login")["url"], "shop")
            cookie, csrf = cookie_of(browser), browser.run(CSRF)
            assert status_of(third, "/page/", cookie) == 200

            browser.open("https://shop.team.test/", "a sibling")
            browser.run("document.cookie = '__Host-stackd=x; Domain=team.test; Path=/; Secure'")
            for options in ("mode: 'no-cors'", f"headers: {{'X-Stackd-Csrf': '{csrf}'}}"):
                browser.run(
                    f"fetch('{URL}/page/sign-out', {{method: 'POST', credentials: 'include', {options}}}).catch(String)"
                )
            browser.open(URL, "vic")
            assert cookie_of(browser) == cookie

            first.kill()
            run(cluster.leader([second, third]), "cluster", "update", "--name", "Bergen")
            browser.wait_for("Bergen", 90)

            second.kill()
            entry.kill()
            entry.start()
            cluster.eventually(lambda: status_of(entry, "/page/", cookie) == 200, "the restarted entry node serves it")
            assert "shop" in browser.open(URL, f"the last state that {third.name} knows")

            third.kill()
            for node in (first, second, third):
                node.start_soon()
            cluster.leader([first, second, third])
            cluster.eventually(
                lambda: "no leader" not in browser.text() and "No connection" not in browser.text(), "it is live"
            )
            (listed,) = laptop("vic", "ui", "ls")["items"]
            assert (listed["user"], listed["address"]) == ("vic", entry.host_of.address)
            laptop("ada", "ui", "revoke", listed["id"])
            browser.wait_for("not signed in")

            browser.open(laptop("ada", "ui", "invite", "vic")["url"], "vic")
            cookie = cookie_of(browser)
            browser.activate("Sign out")
            browser.wait_for("To sign in")
            cluster.eventually(lambda: status_of(third, "/page/", cookie) == 403, "the cookie is revoked")

        laptop("ada", "cluster", "update", "--dashboard", "off")
        cluster.eventually(lambda: status_of(entry, "/page/") == 404, "the wildcard gets the name")
        assert not [node.name for node in cluster.nodes if "Traceback" in node.log.read_text()]
