"""The dashboard's log search beside `stackd logs --grep`, in Chromium on a real cluster."""

from __future__ import annotations

import pytest

from stackd.engine.state.values import Role
from tests.support.clients.browser import Browser
from tests.support.hosts.cluster import cluster_of
from tests.support.images.archives import busybox_image

pytestmark = [pytest.mark.needs("chromium", "root", "net"), pytest.mark.long]

STACK = """
name: shop
services:
  web:
    image: app:1
    command: [sh, -c, "echo 'Early (a+b)'; echo 'early (a+b)' >&2; seq 2500 | sed 's/^/row /'; sleep 3600"]
    stop_grace_period: 100ms
    deploy: {update_config: {monitor: 100ms}}
"""


def test_search_covers_the_stored_log_and_counts_later_lines(tmp_path):
    with cluster_of(2, home=tmp_path) as cluster:
        node, follower = cluster.nodes
        node.init()
        follower.join(cluster.token(Role.MANAGER), node.join_address, availability="drain")
        cluster.until_ready(managers=2)
        node.load_image(busybox_image(name="app:1"))
        (tmp_path / "shop.yaml").write_text(STACK)
        assert node.cli("apply", "-f", tmp_path / "shop.yaml").code == 0
        follower.where = follower.host_of.enter
        with (
            follower.cli_in_background("ui", "--no-browser") as ui,
            Browser(tmp_path / "browser", enter=follower.host_of.enter) as browser,
        ):

            def search(text):
                browser.run("document.querySelector('.logs [type=search]').focus(); document.activeElement.select()")
                browser.write(text)

            def wait_for_count(text):
                status = "document.querySelector('.logs [role=status]').textContent"
                node.eventually(lambda: browser.run(status) == text, f"the search says {text}")

            def toggle(label):
                browser.run(f"[...document.querySelectorAll('.logs label')].find(one => /{label}/.test(one.innerText)).click()")

            browser.open(ui.stdout.readline().split()[1], "Applications")
            assert "Early" not in browser.visit("stack/shop", "row 2500")
            search("EARLY (a+b")
            wait_for_count("2 found")
            toggle("stderr")
            wait_for_count("1 found")
            toggle("stderr")

            search("row ")
            wait_for_count("2500 found")
            browser.wait_for("The last 2000 matches are shown")
            assert node.cli("service", "scale", "shop_web=2").code == 0
            wait_for_count("5000 found")
            assert len(node.cli("logs", "shop", "--grep", "row ").out.splitlines()) == 5000
            browser.screenshot(tmp_path / "search.png")

            toggle("matches")
            wait_for_count("400 in the lines below")
