"""Status, events, and metrics in a real Prometheus."""

import json
import re
import subprocess

import pytest

from tests.manual.machines import deploy_shop, operator_of, type_until, web_stack
from tests.manual.pages import Page

PAGE = Page("operations/monitoring.md")
API = "http://127.0.0.1:9090/api/v1"


def first_line_with(user, command, text):
    """Run a command that doesn't end by itself until it prints a text, and return that line."""
    return user.type(f"coproc {{ exec 2>&1 {command}\n}}; trap 'kill $!' EXIT; grep -m1 '{text}' <&$COPROC")


@pytest.mark.needs("jq")
@PAGE.followed("Check the status", "Follow events", "Explain last night")
def test_status_and_events_follow_the_cluster(tmp_path):
    with operator_of(tmp_path) as user:
        deploy_shop(user)
        assert "shop_web.1" in user.type("stackd stats shop_web")
        first_line_with(user, "stackd ui", "http://")
        user.follow(PAGE["Check the status"])

        events = PAGE["Follow events"]
        assert "shop_web" in user.follow(events, 0)
        first_line_with(user, events.command(1), "shop_web")
        assert json.loads(first_line_with(user, events.command(2), "shop_web"))["seq"] > 0
        user.follow(events, 3)

        past = PAGE["Explain last night"]
        assert "shop_web from " in user.follow(past, 0)
        assert "shop_web" in user.follow(past, 1)
        user.follow(past, 2)

        user.type(f"stackd apply -f {user.write('blog.yaml', web_stack(command=['false']))} --detach")
        type_until(user, PAGE["Check the status"].command(), "false")
        user.type(PAGE.quoted("stackd status"))


@pytest.mark.needs("prometheus")
@PAGE.followed("Collect metrics", "Alert on metrics")
def test_prometheus_raises_each_alert_when_its_cause_appears(tmp_path):
    def query(expression):
        answer = user.manager.host_of.run(
            "curl", "-sf", "--noproxy", "*", "--data-urlencode", f"query={expression}", f"{API}/query"
        )
        return json.loads(answer)["data"]["result"]

    def until_alert(name):
        user.until(lambda: query(f'ALERTS{{alertname="{name}"}}'), f"{name} is raised")

    with operator_of(tmp_path, 3, managers=2) as user:
        for node in user.cluster.nodes:
            assert "stackd_" in user.follow(PAGE["Collect metrics"], on=node, words={"10.0.0.1": node.host_of.address})
        user.cluster.until_ready(2)
        user.write("stackd-rules.yml", PAGE["Alert on metrics"])
        quickly = {"global": {"scrape_interval": "1s", "evaluation_interval": "1s"}}
        user.write("prometheus.yml", PAGE["Collect metrics", 1].yaml | quickly)
        options = ("--config.file=prometheus.yml", "--storage.tsdb.path=series", "--web.listen-address=127.0.0.1:9090")
        with subprocess.Popen([*user.manager.where, "prometheus", *options], cwd=tmp_path) as prometheus:
            try:
                user.until(lambda: query("sum(up) == 3") and not query("ALERTS"), "all nodes are scraped, and all is well")
                node_down, *others = re.findall(r"^\| `(.*?)` \|", PAGE.text.partition("# Alert on metrics")[2], re.MULTILINE)
                assert not any(map(query, (node_down, *others)))
                user.cluster[2].kill()
                until_alert("StackdDaemonDown")
                until_alert("StackdProblem")
                user.until(lambda: query(node_down), "the node counts as down")
                user.cluster[1].kill()
                until_alert("StackdNoLeader")
            finally:
                prometheus.kill()
