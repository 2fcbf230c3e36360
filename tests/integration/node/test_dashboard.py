"""The `stackd ui` dashboard in a real browser, against a running node."""

from __future__ import annotations

import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest
from msgspec.structs import replace

from stackd.api.control.actions import PLAN_ACTION, RUN_ACTION, Action, ActionRequest
from stackd.api.control.service import STACKS
from stackd.api.rpc.method import Empty
from tests.support.builders.stack_files import workers
from tests.support.clients.browser import Browser
from tests.support.hosts.namespaces import Host, loopback_host
from tests.support.hosts.node import RunningNode

MARKUP = "<img src=x onerror=document.title=1>"
ENCODED_MARKUP = "".join(f"\\{ord(character):03o}" for character in MARKUP)
"""Cards mask what a service's command and variables contain."""

BAD = f"""\
name: bad
x-stackd: {{executor: auto}}
services:
  loop:
    image: python:3-alpine
    command:
      - sh
      - -c
      - printf '{ENCODED_MARKUP} %s\\n' "$$API_KEY" >&2; exit 3
    environment: {{API_KEY: sk_live_4eC39Hq}}
    deploy:
      restart_policy: {{delay: 200ms}}
"""


def link_of(ui) -> str:
    return next(word for word in ui.stdout.readline().split() if word.startswith("http://"))


def http_status(url: str, **headers: str) -> int:
    try:
        with urllib.request.urlopen(urllib.request.Request(url, headers=headers), timeout=10) as answer:
            return answer.status
    except urllib.error.HTTPError as error:
        return error.code


@pytest.fixture
def host() -> Iterator[Host]:
    """Provide a host for the browser and `stackd ui`. Chromium aborts requests when an interface is added to its host."""
    with loopback_host() as host:
        yield host


@pytest.mark.needs("chromium")
def test_dashboard_shows_services_and_failures_and_updates_live(process_node: RunningNode, host: Host, tmp_path: Path) -> None:
    node = process_node
    node.write("work.yaml", workers(replicas=2))
    node.write("bad.yaml", BAD)
    node.converged("work_job")
    node.eventually(lambda: node.services()["bad_loop"].failures > 2, "the service is crash-looping")

    node.where = host.enter
    with node.cli_in_background("ui", "--no-browser") as ui, Browser(tmp_path / "browser", enter=host.enter) as browser:
        node.where = ()
        link = link_of(ui)
        shown = browser.open(link, "Needs attention")
        assert "1 problem needs attention" in shown
        assert "bad_loop.1 failed" in shown
        assert f"{MARKUP} (hidden)" in shown

        (node.source / "bad.yaml").unlink()
        browser.run("location.hash = '#/stack/work/work_job'")
        browser.wait_for("2 running")
        seconds = []
        for replicas in range(3, 8):
            began = time.monotonic()
            node.write("work.yaml", workers(replicas=replicas))
            browser.wait_for(f"{replicas} running")
            seconds.append(time.monotonic() - began)
            if seconds[-1] < 1:
                break
        assert min(seconds) < 5, "a square fills within a second; beside other tests it may take longer"

        browser.run("[...document.querySelectorAll('button')].find(one => one.textContent == 'Scale…').click()")
        browser.wait_for(f"stackd service scale work_job={replicas} --override")
        browser.run("{const i = document.querySelector('dialog input'); i.value = 1; i.dispatchEvent(new Event('input'))}")
        browser.wait_for(f"deploy.replicas: {replicas} -> 1")
        browser.run("document.querySelector('dialog button[type=submit]').click()")
        node.until(lambda services: services["work_job"].replicas == 1, "the dashboard has scaled the service")
        browser.wait_for("work_job was changed by hand")

        for view, text in (("nodes", "1 node"), ("history", "Result"), ("events", "Users and sources"), ("", "Applications")):
            browser.run(f"location.hash = '#/{view}'")
            browser.wait_for(text)
            assert browser.run("document.documentElement.scrollWidth <= innerWidth"), view
        assert browser.run("document.title").endswith("stackd")
        assert browser.console == []

        home = browser.run("location.href.split('#')[0]")
        assert host.call(lambda: http_status(f"{home}watch")) == 403  # without the cookie
        assert host.call(lambda: http_status(link.partition("#")[0], Host="evil.example")) == 403


def test_dashboard_action_does_nothing_if_its_plan_has_changed_and_then_does_what_it_shows(process_node, host, tmp_path):
    node = process_node
    click = "[...document.querySelectorAll('button')].findLast(one => one.textContent.startsWith('%s')).click()"

    def deploy(replicas):
        node.write("work.yaml", workers(replicas=replicas))
        node.until(lambda services: "work_job" in services and services["work_job"].replicas == replicas, "it is deployed")

    deploy(1)
    deploy(2)
    node.where = host.enter
    with node.cli_in_background("ui", "--no-browser") as ui, Browser(tmp_path / "browser", enter=host.enter) as browser:
        node.where = ()
        browser.open(link_of(ui), "Applications")
        browser.run("location.hash = '#/history'")
        browser.wait_for("Roll back to")
        browser.run(click % "Roll back to")
        browser.wait_for("work_job deploy.replicas: 2 -> 1")
        deploy(3)
        browser.run(click % "Roll back")
        browser.wait_for("main has got another release since this dialog opened")
        assert node.services()["work_job"].replicas == 3
        browser.wait_for("Close")
        browser.run(click % "Close")
        browser.wait_for("2 → 3")
        browser.run(click % "Roll back to")
        browser.wait_for("work_job deploy.replicas: 3 -> 2")
        browser.run(click % "Roll back")
        node.until(lambda services: services["work_job"].replicas == 2, "the dashboard has rolled back")


@pytest.mark.long
def test_planned_sync_of_a_directory_undoes_a_change_by_hand(process_node):
    node = process_node
    node.write("work.yaml", workers(replicas=1))
    node.converged("work_job")
    assert node.cli("service", "scale", "work_job=0", "--override").code == 0
    with node.client() as client:
        request = ActionRequest(action=Action.SYNC, source=client.call(STACKS, Empty()).items[0].source)
        plan = client.call(PLAN_ACTION, request)
        assert "0 -> 1" in str(plan.lines)
        client.call(RUN_ACTION, replace(request, plan=plan.digest))
    assert node.services()["work_job"].replicas == 1
