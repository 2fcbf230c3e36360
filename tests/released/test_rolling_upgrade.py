"""Three managers roll from the previous release under traffic, and the upgrade alone changes nothing that runs.

The evidence is the host's processes, the nodes' disks and a visitor's answers. stackd is asked only to wait, and who leads.
"""

from __future__ import annotations

import json
import threading
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

import pytest

from stackd.api.control.service import SYNC, SyncRequest
from stackd.base.errors import StackdError
from stackd.base.levels import FEATURE_LEVEL, OLDEST_LEVEL
from tests.released.life import run
from tests.released.mixed_cluster import MANAGERS, MixedCluster
from tests.released.untidy.visitor import Visitor
from tests.support.builders.sources import Repository
from tests.support.hosts.cluster import cluster_of
from tests.support.hosts.node import STACKD
from tests.support.images.archives import busybox_image

pytestmark = [pytest.mark.needs("root", "net", "git", "busybox", "haproxy"), pytest.mark.timeout(1200)]

IMAGE = "box:1"

IDLE = "trap exit TERM; sleep 9999 & wait"
SERVE = f"mkdir -p /mnt/www; printf shop > /mnt/www/index.html; busybox httpd -f -p 8000 -h /mnt/www & {IDLE}"


class Observation(NamedTuple):
    """What the hosts show. Replicas of a service share a name, such as `shop_web 1`, which ends with their version."""

    processes: dict[str, set[int]]
    task_directories: set[str]
    migrations: int


class Stacks:
    """Builds stack files whose programs can be found on the host: `mark` and the service's name are their last arguments."""

    def __init__(self, mark):
        self.mark = mark

    def service(self, name, version, script=IDLE, **keys):
        command = ["sh", "-c", script, self.mark, f"{name} {version}"]
        return {"image": IMAGE, "command": command, "deploy": {"update_config": {"monitor": "1s"}}} | keys

    def simple(self, stack, version, *, defaults=None, **keys):
        services = {"app": self.service(f"{stack}_app", version, **keys)}
        line = {"x-stackd": {"defaults": defaults}} if defaults else {}
        return {f"{stack}.yaml": json.dumps({"services": services, **line})}

    def shop(self, version):
        """Return a stack in which only `web` depends on the version."""
        check = {"test": ["CMD", "true"], "interval": "2s"}
        web = self.service("shop_web", version, SERVE, ports=["8080:8000"], tmpfs=["/mnt"], healthcheck=check)
        web["deploy"] |= {"replicas": 2, "placement": {"constraints": ["node.hostname != node1"]}}
        web["x-stackd"] = {"route": {"host": "shop.test", "port": 8000, "tls": "off"}}
        db = self.service("shop_db", 1, volumes=["data:/mnt"], healthcheck=check, restart="always")
        migrate = self.service("shop_migrate", 1, "echo run >> /mnt/runs", volumes=["log:/mnt"])
        migrate["deploy"] = {"mode": "replicated-job"}
        stack = {"services": {"web": web, "db": db, "migrate": migrate}, "volumes": {"data": {}, "log": {}}}
        return {"shop.yaml": json.dumps(stack)}


class Site:
    """A cluster with two git sources. `ops` skips a stack with an error, and `strict` refuses the whole commit."""

    def __init__(self, mixed, home):
        self._cluster = mixed.cluster
        self._node = mixed.cluster[0]
        self.stacks = Stacks(str(home))
        self.ops = Repository(home / "ops")
        self.strict = Repository(home / "strict")

    def deploy(self):
        for node in self._cluster.nodes:
            node.load_image(busybox_image(name=IMAGE))
        run(self._node, "node", "update", "--entry", "on", self._node.name)
        files = {".stackd.yaml": "on_error: skip-stack", **self.stacks.shop(1), **self.stacks.simple("blog", 1, defaults="1.3")}
        for stack in ("held", "broken", "gated", "skipped"):
            files |= self.stacks.simple(stack, 1)
        self.ops.commit(files)
        self.strict.commit({".stackd.yaml": "on_error: stop", **self.stacks.simple("refused", 1)})
        for repository in (self.ops, self.strict):
            # Only the test and a new leader poll, so that nothing depends on when a timer fires.
            run(self._node, "source", "add", repository.path.name, "--git", repository.path, "--interval", "1h", "--detach")
        run(self._node, "sync", "--wait")

    def leave_commits_undeployed(self):
        """Give each stack but `shop` and `blog` a second version in git that doesn't run, each for another reason."""
        rolls_back = {"update_config": {"monitor": "5s", "failure_action": "rollback"}}
        self.ops.commit(self.stacks.simple("held", 2))
        run(self._node, "sync", "ops", "--wait")
        self.ops.commit(self.stacks.simple("broken", 2, script="exit 1", deploy=rolls_back))
        assert self._node.cli("sync", "ops", "--wait").code == 6
        run(self._node, "rollback", "held", "--yes")
        self.ops.commit({".stackd.yaml": "{on_error: skip-stack, stacks: {gated: {approval: manual}}}"})
        self.poll()
        self.ops.commit(self.stacks.simple("gated", 2) | self.stacks.simple("skipped", 2, imgae=IMAGE))
        self.strict.commit(self.stacks.simple("refused", 2, imgae=IMAGE))
        self.poll()

    def poll(self):
        """Make the leader read both repositories, and wait until it has done what it then decides."""

        for source in ("ops", "strict"):
            self._cluster.eventually(partial(self._has_polled, source), f"{source} is polled")
        self._cluster.eventually(lambda: all(one.converged for one in self._node.services().values()), "all services converge")

    def _has_polled(self, source):
        try:
            with self._node.client() as client:
                client.call(SYNC, SyncRequest(source=source, only_news=True))
        except StackdError as error:
            if not error.code.startswith(("source.", "spec.")):  # a poll that refuses a file has taken place too
                raise
        return True

    def observe(self):
        directories = [path for node in self._cluster.nodes for path in node.data.glob("process/tasks/*")]
        logs = [path for node in self._cluster.nodes for path in node.data.glob("process/volumes/shop_log/_data/runs")]
        runs = sum(len(path.read_text().splitlines()) for path in logs)
        return Observation(self._processes(), {path.name for path in directories}, runs)

    def _processes(self):
        found = {}
        for path in Path("/proc").glob("[0-9]*/cmdline"):
            with suppress(OSError):  # the process has ended
                words = path.read_text(errors="replace").split("\0")[:-1]
                if words[:1] == ["sh"] and words[-2:-1] == [self.stacks.mark]:
                    found.setdefault(words[-1], set()).add(int(path.parent.name))
        return found

    def assert_unchanged(self, before):
        """Poll, and assert that the same processes run, and that no task has been created, not even one that failed."""
        self.poll()
        now = self.observe()
        assert now.processes == before.processes
        assert now.task_directories <= before.task_directories
        assert now.migrations == before.migrations

    def assert_replaced(self, before, old, new):
        """Wait until the processes named `old` have become `new`, assert that nothing else has changed, and observe again."""
        replicas = len(before.processes[old])

        def is_replaced():
            processes = self._processes()
            return old not in processes and len(processes.get(new, ())) == replicas

        self._cluster.eventually(is_replaced, f"{new} has replaced {old}")
        self.poll()
        now = self.observe()
        assert without(now.processes, new) == without(before.processes, old)
        assert len(now.task_directories - before.task_directories) == replicas
        assert now.migrations == before.migrations
        return now

    def resolve_from(self, pid):
        """Return the page that a task gets from `web`, through the cluster's DNS and a virtual IP."""
        enter = ("nsenter", "--target", str(pid), "--net", "--mount")
        return self._node.host_of.run(*enter, "busybox", "wget", "-q", "-Y", "off", "-O", "-", "http://web:8000/")


def without(processes, name):
    return {other: pids for other, pids in processes.items() if other != name}


@contextmanager
def steady_traffic(cluster, host):
    """Visit the route and the published port during the block, and then assert that every request was answered.

    Both arrive at node1, which runs no replica, so they cross the overlay network.
    """
    visitors = [Visitor(host, cluster[0].host_of.address, url) for url in ("http://shop.test", "http://shop.test:8080")]
    cluster.eventually(lambda: all(visitor.is_working("start", ["/"]) for visitor in visitors), "the site answers")
    over = threading.Event()
    with ExitStack() as exits:
        traffic = [exits.enter_context(visitor.visiting("upgrade", over, ["/"])) for visitor in visitors]
        yield
    for requests in traffic:
        assert len(requests) > 50
        assert [request for request in requests if request.error] == []


def test_three_managers_roll_under_traffic_and_replace_only_what_a_commit_changes(release, tmp_path):
    with cluster_of(MANAGERS + 1, started=False) as cluster:
        outside = cluster.nodes.pop().host_of  # the visitor's host runs no daemon
        mixed = MixedCluster(cluster, release)
        mixed.start()
        site = Site(mixed, tmp_path)
        site.deploy()
        site.leave_commits_undeployed()
        running = site.observe()
        simple = {f"{stack}_app 1": 1 for stack in ("blog", "held", "broken", "gated", "skipped", "refused")}
        assert {name: len(pids) for name, pids in running.processes.items()} == {"shop_web 1": 2, "shop_db 1": 1, **simple}
        assert running.migrations == 1
        (database,) = running.processes["shop_db 1"]

        with steady_traffic(cluster, outside):
            one, two, three = cluster.nodes
            mixed.restart(two, STACKD)
            site.assert_unchanged(running)

            # A new leader beside an old manager.
            mixed.lead_with(STACKD, one)
            site.assert_unchanged(running)
            site.ops.commit(site.stacks.simple("blog", 2, defaults="1.3"))
            site.poll()
            running = site.assert_replaced(running, "blog_app 1", "blog_app 2")
            assert site.resolve_from(database) == "shop"

            # A downgrade, and an old leader again, which finds what the new one has stored.
            mixed.lead_with(release.program, two)
            site.assert_unchanged(running)
            assert mixed.level() == OLDEST_LEVEL

            # No commit waits for the last manager.
            mixed.lead_with(STACKD, two)
            site.ops.commit(site.stacks.shop(2))
            site.poll()
            running = site.assert_replaced(running, "shop_web 1", "shop_web 2")
            assert mixed.level() == OLDEST_LEVEL

            mixed.restart(three, STACKD)
            cluster.eventually(lambda: mixed.level() == FEATURE_LEVEL, "the feature level has been raised")
            site.assert_unchanged(running)
            assert site.resolve_from(database) == "shop"

            # The next commits change other stacks than those that were held, refused or waiting.
            site.strict.commit({"README.md": "text"})
            site.ops.commit(site.stacks.simple("blog", 3))
            site.poll()
            running = site.assert_replaced(running, "blog_app 2", "blog_app 3")

        assert "Approved" in one.cli("approve", "ops", "--yes", "--detach").err  # it then fails for the skipped stack
        site.assert_replaced(running, "gated_app 1", "gated_app 2")
