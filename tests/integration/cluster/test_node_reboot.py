"""`stackd node reboot` with real daemons and a real sshd."""

import json
import os
import pty
import re
import shlex
import threading

import pytest

from tests.manual.pages import Page
from tests.support.hosts.rebooting import interrupt, rebooting_site
from tests.support.needs import FAKETIME

pytestmark = [pytest.mark.needs("root", "net", "sshd"), pytest.mark.timeout(900)]

SHOP = """
name: shop
x-stackd: {executor: process}
services:
  db:
    image: any
    command: [sh, -c, "echo row >>/var/lib/mysql/table; echo rows=$$(wc -l </var/lib/mysql/table); exec sleep 100000"]
    volumes: [data:/var/lib/mysql]
    stop_grace_period: 1s
    deploy: {update_config: {monitor: 0s}, placement: {constraints: [node.hostname == node1]}}
  web:
    image: any
    command: [sleep, "100000"]
    stop_grace_period: 1s
    deploy: {replicas: 3, update_config: {monitor: 0s}}
volumes: {data: {}}
"""
BROKEN = """
name: broken
x-stackd: {executor: process}
services:
  app: {image: any, command: ["false"]}
"""


def deploy(site, text, *options):
    (site.home / "stack.yaml").write_text(text)
    done = site.cluster[0].cli("apply", "-f", site.home / "stack.yaml", "--yes", *options)
    assert done.code == 0, done.err


def availabilities(site):
    return [node.availability for _, node in sorted(site.cluster.leader().nodes().items())]


def running(site):
    return {name: service.running for name, service in site.cluster.leader().services().items() if name.startswith("shop")}


def turn_autolock_on(site):
    assert site.cluster[0].cli("cluster", "update", "--autolock").code == 0
    return site.cluster[0].cli("cluster", "unlock-key", "--quiet").out.strip()


def test_a_single_locking_server_is_patched_without_a_drain_and_then_skipped(tmp_path):
    with rebooting_site(tmp_path, 1, managers=1) as site:
        deploy(site, SHOP)
        turn_autolock_on(site)
        reboot = f"stackd node reboot {site.logins} --run 'echo patching $(hostname)'"

        said = site.run(reboot, code=3)
        assert "cannot reboot unasked: node1: shop_db.1 stops with its data" in said
        assert "it is the only manager" in said

        said = site.run(f"{reboot} --yes")
        assert re.search("patching node1 .*: reboot .*: unlock the manager .*node1 is rebooted", said)
        assert "drain" not in said
        assert running(site) == {"shop_db": 1, "shop_web": 3}
        assert "rows=2" in site.cluster[0].cli("service", "logs", "shop_db").out

        assert [item["result"] for item in json.loads(site.run(f"{reboot} -o json"))["items"]] == ["skipped"]
        assert site.reboots == ["node1"]


@pytest.mark.long
def test_three_managers_are_patched_beside_a_broken_stack_and_a_second_run_continues_after_a_failure(tmp_path):
    with rebooting_site(tmp_path, 3, managers=3) as site:
        deploy(site, SHOP)
        deploy(site, BROKEN, "--detach")
        turn_autolock_on(site)
        site.run("stackd node update --availability drain node2")
        site.run("stackd node update --availability pause node3")
        site.cluster[0].until(lambda services: services["broken_app"].health == "degraded", "the stack is broken")
        assert site.cluster.leader().name == "node1"
        tasks_while_down = []
        for server in site.servers:
            other = site.cluster[2 if server.node.name == "node1" else 0]
            server.while_down = lambda other=other: tasks_while_down.append(len(other.running_tasks("shop_web")))
        documented = Page("operations/high-availability.md")["Patch the servers"].command()
        reboot = re.sub(r"(root@\S+ )+", f"{site.logins} --yes ", documented)

        said = site.run(f"{reboot} --dry-run")
        assert re.search("node2 .*leave it drained.* node3 .*set it to pause again.* node1 .*shop_db.1 stops", said)
        assert "won't be waited for: broken_app" in said
        assert "quorum" not in said
        site.run("stackd node update --availability active node3")

        (site.servers[0].folder / "obstacle").touch()
        said = site.run(reboot, code=1)
        assert "the command exited with 1" in said
        assert "node1 stays drained" in said
        assert (site.reboots, availabilities(site)) == (["node2", "node3"], ["drain", "drain", "active"])
        assert "the reboot of node1 isn't finished" in site.run(f"stackd node reboot {site.servers[1].login}", code=3)

        (site.servers[0].folder / "obstacle").unlink()
        assert site.run(reboot).count("was already rebooted") == 2
        assert (site.reboots, availabilities(site)) == (["node2", "node3", "node1"], ["active", "drain", "active"])
        assert running(site) == {"shop_db": 1, "shop_web": 3}
        assert tasks_while_down == [3, 3, 3]


@pytest.mark.long
def test_a_run_continues_after_ctrl_c_during_the_command_and_during_the_reboot(tmp_path):
    with rebooting_site(tmp_path, 2, managers=1) as site:
        deploy(site, SHOP.replace("node1", "node2"))
        worker = site.servers[1]
        may_boot = threading.Event()
        worker.while_down = lambda: may_boot.wait(120)
        command = "echo begun | tee -a ~/runs; until [ -e ~/go ]; do echo working; sleep 1; done; echo ended >>~/runs"
        reboot = f"stackd node reboot {worker.login} --yes --run {shlex.quote(command)}"

        assert "the command runs on; node2 stays drained" in site.run(reboot, code=130, on={"working": interrupt})
        status = site.run("stackd status", code=None)
        assert "the reboot of node2 isn't finished" in status
        assert "No backup of the database in shop_db" in status

        steps = {"an earlier run": lambda _: (worker.folder / "go").touch(), "waiting: cannot reach": interrupt}
        assert "node2 stays drained" in site.run(reboot, code=130, on=steps)
        assert (worker.folder / "runs").read_text().split() == ["begun", "ended", "begun", "ended"]

        may_boot.set()
        worker.wait_booted()
        assert "continue: set it to active again" in site.run(reboot)
        assert (site.reboots, availabilities(site)) == (["node2"], ["active", "active"])
        assert running(site) == {"shop_db": 1, "shop_web": 3}


@pytest.mark.long
def test_the_only_manager_is_left_locked_by_ctrl_c_and_the_hints_lead_on(tmp_path):
    with rebooting_site(tmp_path, 2, managers=1) as site:
        deploy(site, SHOP)
        (site.home / "key").write_text(turn_autolock_on(site))
        manager = site.servers[0]
        is_down = threading.Event()
        manager.while_down = is_down.set
        reboot = f"stackd node reboot {manager.login}"

        def interrupt_once_down(process):
            assert is_down.wait(60)
            interrupt(process)

        site.run(f"{reboot} --yes", code=130, on={f"{manager.login}: reboot": interrupt_once_down})
        manager.wait_booted()
        assert f"it is locked hint: run `ssh -t {manager.login} stackd cluster unlock`" in site.run(reboot, code=3)
        site.run(f"ssh {manager.login} stackd cluster unlock <key")
        site.run(reboot)
        assert (site.reboots, running(site)) == (["node1"], {"shop_db": 1, "shop_web": 3})


@pytest.mark.long
def test_nothing_changes_for_a_wrong_host_a_refusal_or_a_reboot_that_fails(tmp_path):
    with rebooting_site(tmp_path, 2, managers=1) as site:
        manager, worker = site.servers
        assert "the same node" in site.run(f"stackd node reboot {worker.login} {worker.login}", code=64)
        on_itself = shlex.quote(f"env PATH={site.environment['PATH']} stackd node reboot {manager.login}")
        assert "this command runs there" in site.run(f"ssh {manager.login} {on_itself}", code=3)

        ours, theirs = pty.openpty()
        with site.start(f"stackd node reboot {site.logins}", stdin=theirs, stdout=theirs) as process:
            os.write(ours, b"n\n")
            assert process.wait(120) == 3
        assert "Reboot? [y/N]" in os.read(ours, 65536).decode()
        os.close(ours)
        os.close(theirs)
        assert availabilities(site) == ["active", "active"]

        (worker.folder / "bin/reboot").write_text("#!/bin/sh\necho Operation inhibited >&2; exit 1\n")
        said = site.run(f"stackd node reboot {worker.login}", code=1)
        assert "Operation inhibited" in said
        hint = re.search("end its reboot with (`.*?`)", said)[1]
        (problem,) = (problem for problem in manager.node.status().problems if problem.kind == "reboot")
        assert problem.next.endswith(hint)
        site.run(hint.strip("`"))
        assert "reboot" not in site.run("stackd status", code=None)
        assert (site.reboots, availabilities(site)) == ([], ["active", "active"])

        said = site.run(f"stackd node reboot {worker.login} --run 'sleep 100' --timeout 5s", code=4)
        assert "the command still runs" in said


@pytest.mark.long
@pytest.mark.needs("faketime")
@pytest.mark.parametrize(("managers", "offset", "skew"), [(3, "-2d", "behind"), (1, "+400d", "ahead of")])
def test_a_node_that_returns_with_a_wrong_clock_is_named_and_the_run_continues_once_it_is_right(
    tmp_path, managers, offset, skew
):
    with rebooting_site(tmp_path, max(2, managers), managers) as site:
        server = site.servers[1]
        clock = tmp_path / "clock"
        clock.write_text(offset)
        server.node.environment = {
            "LD_PRELOAD": str(FAKETIME),
            "FAKETIME_TIMESTAMP_FILE": str(clock),
            "FAKETIME_CACHE_DURATION": "1",
            "FAKETIME_DONT_FAKE_MONOTONIC": "1",
            "FAKETIME_FORCE_MONOTONIC_FIX": "0",
            "NO_FAKE_STAT": "1",
        }

        def correct_clock(_process):
            status = site.run("stackd status", code=None)
            assert "and its clock is wrong" in status
            assert "correct the clock on node2" in status
            assert server.node.waiting_for == f"a correct clock: this host's is more than a day {skew} the managers'"
            assert "is not signed by this cluster" not in server.node.log.read_text()
            clock.write_text("+0d")

        site.run(f"stackd node reboot {server.login}", on={f"its clock was more than a day {skew} the leader's": correct_clock})
        assert "clock" not in site.run("stackd status", code=None)
