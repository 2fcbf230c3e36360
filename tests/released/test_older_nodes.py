"""A real 1.6 daemon and command line meet this version: the node keeps its tasks, and is told nothing until it is upgraded."""

from __future__ import annotations

import json
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

import pytest

from stackd import __version__
from stackd.cli.commands.cluster.node_upgrade.rules import is_shut_out
from stackd.engine.state.values import Role
from tests.released.life import run
from tests.released.releases import Release
from tests.support.hosts.cluster import cluster_of
from tests.support.hosts.node import STACKD

pytestmark = [pytest.mark.long, pytest.mark.timeout(450), pytest.mark.needs("root", "net", "git", "haproxy")]

RELEASE_1_6 = "5c74b7c"
RULE = f"but stackd {__version__} works only with 2.0 or later"

LEASE_AND_GRACE_SECONDS = 25
"""Longer than a fenced task's lease, and than the silence after which a node is down."""

_GET = """
import sys, urllib.request
request = urllib.request.Request(f"http://{sys.argv[1]}/", headers={"Host": "shop.test"})
urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=5)
"""


def a_service(mark, name, script="sleep 9999", **keys):
    """Build a service whose process can be found on the host: `mark` and `name` are its last arguments."""
    return {
        "image": "any",
        "command": ["sh", "-c", f"trap exit TERM; {script} & wait", str(mark), name],
        "deploy": {"update_config": {"monitor": "100ms"}},
        "x-stackd": {"executor": "process", **keys},
    }


def write_stack(directory, name, services):
    path = directory / f"{name}.yaml"
    path.write_text(json.dumps({"services": services}))
    return path


def processes(mark):
    found = set()
    for path in Path("/proc").glob("[0-9]*/cmdline"):
        with suppress(OSError):  # the process has ended
            words = path.read_text(errors="replace").split("\0")[:-1]
            if words[:1] == ["sh"] and words[-2:-1] == [str(mark)]:
                found.add((words[-1], int(path.parent.name)))
    return found


def serves_site(entry, visitor):
    command = [*visitor.where, sys.executable, "-I", "-c", _GET, entry.host_of.address]
    return subprocess.run(command, stdout=subprocess.DEVNULL, check=False).returncode == 0


def restart(node, program):
    assert node.stop() == 0
    node.program = program
    node.start()


def run_as(program, node, *arguments):
    """Run another version's command against a node's daemon."""
    own, node.program = node.program, program
    try:
        return node.cli(*arguments)
    finally:
        node.program = own


def deploy_on_worker(manager, worker, directory):
    """Start a site and a fenced task on the worker, which is also the entry node. Either task may run on any node."""
    serve = f"{sys.executable} -I -m http.server 8000 --directory /usr"
    web = a_service(directory, "web", serve, route={"host": "shop.test", "port": 8000, "tls": "off"})
    shop = write_stack(directory, "shop", {"web": web, "db": a_service(directory, "db", fence=True)})
    run(manager, "node", "update", "--entry", "on", worker.name)
    run(manager, "node", "update", "--availability", "pause", manager.name)
    run(manager, "apply", "-f", shop)
    run(manager, "node", "update", "--availability", "active", manager.name)
    manager.eventually(lambda: serves_site(worker, manager), "the site is served")


def assert_commands_are_checked(manager, worker, older, previous, directory):
    other = write_stack(directory, "other", {"app": a_service(directory / "other", "app")})
    refused = run_as(older.program, manager, "apply", "-f", other)
    assert refused.code != 0
    assert f"this command runs a stackd before 2.0, {RULE}" in " ".join(refused.err.split())
    assert "other_app" not in manager.services()
    accepted = run_as(previous.program, manager, "apply", "-f", other)
    assert accepted.code == 0, accepted.err
    assert [task.node for task in manager.tasks("other_app")] == [manager.name]

    refused = run_as(STACKD, worker, "cluster", "leave")
    assert refused.code != 0
    assert f"runs stackd 1.6.0, {RULE}" in " ".join(refused.err.split())
    assert "1.6.0" in run_as(STACKD, worker, "version", "--daemon").out


def assert_node_is_explained(manager, worker, directory):
    (problem,) = (problem for problem in manager.status().problems if problem.subject == worker.name)
    assert problem.why == f"it runs stackd 1.6.0, {RULE}"
    assert f"upgrade {worker.name} to stackd 2.0 first" in problem.next
    assert "1.6.0" in run(manager, "node", "ls", "-o", "wide")

    tied = a_service(directory / "tied", "app")
    tied["deploy"]["placement"] = {"constraints": [f"node.hostname == {worker.name}"]}
    run(manager, "apply", "--detach", "-f", write_stack(directory, "tied", {"app": tied}))
    manager.eventually(
        lambda: "runs stackd 1.6.0" in " ".join(manager.cli("why", "tied_app").out.split()), "why names the version"
    )


def test_a_node_before_the_previous_release_keeps_its_tasks_and_gets_nothing_until_it_is_upgraded(release, tmp_path):
    older = Release(RELEASE_1_6)
    with cluster_of(2, started=False) as cluster:
        manager, worker = cluster.nodes
        manager.program = release.program
        worker.program = older.program
        cluster.start()
        manager.init()
        addresses = ("--listen-addr", worker.address, "--advertise-addr", worker.address)
        run(worker, "cluster", "join", "--token", cluster.token(Role.WORKER), *addresses, manager.address)
        manager.eventually(lambda: manager.nodes()[worker.name].state == "ready", "the worker is ready")
        deploy_on_worker(manager, worker, tmp_path)
        before = processes(tmp_path)
        assert sorted(name for name, _ in before) == ["db", "web"]

        restart(manager, STACKD)
        manager.eventually(lambda: manager.nodes()[worker.name].unhealthy, "the worker is recognized")
        recognized_at = time.monotonic()
        manager.eventually(lambda: not serves_site(worker, manager), "the worker's proxy has stopped")
        assert_commands_are_checked(manager, worker, older, release, tmp_path)
        assert_node_is_explained(manager, worker, tmp_path)
        time.sleep(max(0, recognized_at + LEASE_AND_GRACE_SECONDS - time.monotonic()))  # nothing may happen in that time
        assert is_shut_out(manager.nodes()[worker.name])
        assert processes(tmp_path) == before
        assert not processes(tmp_path / "tied")
        assert not serves_site(worker, manager)

        restart(worker, release.program)
        manager.converged("tied_app")
        manager.eventually(lambda: serves_site(worker, manager), "the site is served again")
        assert {process for process in before if process[0] == "web"} <= processes(tmp_path)
        assert sorted(name for name, _ in processes(tmp_path)) == ["db", "web"]
