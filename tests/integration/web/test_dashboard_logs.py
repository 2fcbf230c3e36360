"""The dashboard's log pane beside `stackd logs`, in Chromium under `stackd ui` on a real cluster."""

from __future__ import annotations

import json

import pytest

from stackd.engine.state.values import Role
from tests.support.clients.browser import Browser
from tests.support.hosts.cluster import cluster_of
from tests.support.hosts.node import poll_until
from tests.support.images.archives import busybox_image

pytestmark = [pytest.mark.needs("chromium", "root", "net"), pytest.mark.long]

TEXTS = "[...document.querySelectorAll('.logs %s')].map(one => one.textContent)"


def service(script, **keys):
    quick = {"stop_grace_period": "100ms", "deploy": {"update_config": {"monitor": "100ms"}}}
    return {"image": "app:1", "command": ["sh", "-c", script]} | quick | keys


class Pane:
    """The log pane in a browser that is signed in at a follower."""

    def __init__(self, cluster, browser):
        self.cluster = cluster
        self.node = cluster[0]
        self.browser = browser

    def cli(self, *arguments):
        done = self.node.cli(*arguments, seconds=200)
        assert done.code == 0, done.err
        return done.out

    def apply(self, name, **services):
        self.cli("apply", "-f", self.node.write(f"{name}.yaml", json.dumps({"name": name, "services": services})))

    def search(self, text):
        self.browser.run("document.querySelector('.logs [type=search]').focus(); document.activeElement.select()")
        self.browser.write(text)

    def toggle(self, label):
        self.browser.run(f"[...document.querySelectorAll('.logs label')].find(one => /{label}/.test(one.innerText)).click()")

    def lines(self):
        return self.browser.run(TEXTS % "li > span")

    def until(self, condition, what):
        poll_until(condition, what, 120, self.browser.text)

    def wait_for_count(self, text):
        self.until(lambda: self.browser.run(TEXTS % "[role=status]") == [text], f"the search says {text}")


@pytest.fixture(scope="module")
def pane(tmp_path_factory):
    home = tmp_path_factory.mktemp("logs")
    with cluster_of(2, home=home) as cluster:
        node, follower = cluster.nodes
        node.init()
        follower.join(cluster.token(Role.MANAGER), node.join_address, availability="drain")
        cluster.until_ready(managers=2)
        node.load_image(busybox_image(name="app:1"))
        with (
            follower.cli_in_background("ui", "--no-browser") as ui,
            Browser(home / "browser", enter=follower.host_of.enter) as browser,
        ):
            browser.open(ui.stdout.readline().split()[1], "Overview")
            yield Pane(cluster, browser)


def test_search_covers_the_stored_log_and_counts_later_lines(pane):
    pane.apply("shop", web=service("echo 'Early (a+b)'; echo 'early (a+b)' >&2; seq 2500 | sed 's/^/row /'; sleep 3600"))
    assert "Early" not in pane.browser.visit("stack/shop", "row 2500")
    pane.search("EARLY (a+b")
    pane.wait_for_count("2 found")
    pane.toggle("stderr")
    pane.wait_for_count("1 found")
    pane.cli("service", "scale", "shop_web=2")
    pane.wait_for_count("2 found")
    pane.toggle("stderr")
    pane.wait_for_count("4 found")

    pane.search("row ")
    pane.wait_for_count("5000 found")
    pane.browser.wait_for("The last 2000 matches are shown")
    pane.cli("service", "scale", "shop_web=3")
    pane.wait_for_count("7500 found")
    assert len(pane.cli("logs", "shop", "--grep", "row ").splitlines()) == 7500

    pane.toggle("matches")
    pane.wait_for_count("600 in the lines below")


def test_pane_and_search_follow_the_runs_of_a_job(pane):
    job = {"deploy": {"mode": "replicated-job"}, "x-stackd": {"run": {"schedule": "by-hand"}}}
    pane.apply("books", report=service("echo balanced", **job))
    pane.browser.visit("stack/books/books_report", "no task is running")
    for runs in (1, 2):
        pane.browser.activate("Run now…")
        pane.browser.wait_for("1 started")
        pane.browser.press("Enter")
        pane.until(lambda runs=runs: pane.lines() == ["balanced"] * runs, "the pane shows each run once")
        pane.until(lambda: pane.node.services()["books_report"].converged, "the run has ended")
    pane.search("balanced")
    pane.wait_for_count("2 found")
    pane.cli("run", "books_report")
    pane.wait_for_count("3 found")


def test_pane_resumes_after_a_restart_of_the_daemons_without_gaps_or_repeats(pane):
    def has_rows(count):
        return pane.lines() == [str(number) for number in range(1, count + 1)]

    pane.apply("feed", rows=service("mkfifo /tmp/rows; echo 1; while true; do cat /tmp/rows; done"))
    pane.browser.visit("stack/feed", "rows.1")
    pane.until(lambda: has_rows(1), "the first row is shown")
    for count, node in ((1, pane.cluster[1]), (501, pane.node)):
        (task,) = pane.node.running_tasks("feed_rows")
        pane.browser.run("window.realFetch = fetch; fetch = () => Promise.reject(); null")
        pane.browser.wait_for("The log can't be read")
        pane.cli("exec", task.id, "sh", "-c", f"seq {count + 1} {count + 250} > /tmp/rows")  # more than a tail
        pane.browser.run("fetch = realFetch; null")
        pane.until(lambda count=count: has_rows(count + 250), "the missed rows are shown")
        node.kill()
        pane.browser.wait_for("The log can't be read", 60)
        node.start()
        pane.cluster.until_ready(managers=2)
        pane.cli("exec", task.id, "sh", "-c", f"seq {count + 251} {count + 500} > /tmp/rows")
        pane.until(lambda count=count: has_rows(count + 500), "the later rows are shown")
        pane.until(lambda: pane.browser.run(TEXTS % ".notes")[0].count("\n") == 0, "no warning remains")


def test_pane_covers_22_services(pane):
    names = [f"part{number:02}" for number in range(22)]
    pane.apply("big", **{name: service(f"echo {name} is up; sleep 3600") for name in names})
    pane.browser.visit("stack/big", "Placement")
    pane.until(lambda: sorted(pane.lines()) == [f"{name} is up" for name in names], "each service has its line")


def test_phrase_is_found_across_colours_and_stderr_before_the_tail(pane):
    pane.apply("till", web=service(r"printf '\033[31mERROR\033[0m payment declined\n' >&2; seq 400 700; sleep 3600"))
    assert "declined" not in pane.browser.visit("stack/till", "700")
    pane.toggle("stderr")
    pane.until(lambda: pane.lines() == ["ERROR payment declined"], "the stored stderr is shown")
    pane.search("error payment")
    pane.wait_for_count("1 found")
    assert "declined" in pane.node.cli("logs", "till", "--grep", "^ERROR payment").err


def test_run_that_timed_out_keeps_its_whole_output_after_its_task_is_gone(pane):
    job = {"deploy": {"mode": "replicated-job"}, "x-stackd": {"run": {"schedule": "by-hand", "timeout": "15s"}}}
    pane.apply("dues", sum=service("seq 20; sleep 3600", **job))
    assert pane.node.cli("run", "dues_sum", seconds=200).code != 0
    (failed,) = pane.node.services()["dues_sum"].runs.failed
    pane.apply("dues", sum=service("echo balanced", **job))
    for _ in range(6):
        pane.cli("run", "dues_sum")
    (task,) = failed.failed_tasks
    assert task not in pane.cli("service", "ps", "dues_sum", "-o", "json")
    assert f"`stackd logs {task}`" in pane.cli("service", "inspect", "dues_sum")
    assert len(pane.cli("logs", task).splitlines()) == 20

    pane.browser.visit("stack/dues", "timed out after 15")
    pane.browser.activate(f"Run {failed.number}")
    pane.until(lambda: pane.lines() == [str(number) for number in range(1, 21)], "the run's whole output is shown")
    assert set(pane.browser.run(TEXTS % "li > b")) == {f"run {failed.number}"}
