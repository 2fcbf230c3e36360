"""The application in examples/stacks/shop goes through releases, mistakes and the loss of a host, on real servers."""

from __future__ import annotations

import re
import shutil
import subprocess
import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support.builders.sources import Repository
from tests.support.hosts.cluster import Cluster, cluster_of
from tests.support.hosts.node import CommandResult
from tests.support.images import applications
from tests.support.images.archives import entry, layer

pytestmark = [
    pytest.mark.long,
    pytest.mark.needs("root", "net", "git", "haproxy", "restic", "postgres", "applications"),
    pytest.mark.timeout(1500),
]

EXAMPLE = Path(__file__).parents[3] / "examples" / "stacks" / "shop"
SECONDS = 300.0


class Shop:
    """The example in a git repository that a cluster follows. Its first node is the manager and the ingress node."""

    def __init__(self, cluster: Cluster, home: Path) -> None:
        self.cluster = cluster
        self.repository = Repository(home / "ops")
        self.folder = self.repository.path / "shop"
        shutil.copytree(EXAMPLE, self.folder)

    def run(self, *arguments: str | Path, code: int = 0) -> CommandResult:
        done = self.cluster[0].cli(*arguments, seconds=SECONDS)
        assert done.code == code, f"{arguments}: {done.out}{done.err}\n{self.cluster.report()}"
        return done

    def edit(self, old: str, new: str, file: str = "stack.yaml") -> None:
        text = (self.folder / file).read_text()
        assert old in text
        (self.folder / file).write_text(text.replace(old, new))

    def deploy(self, subject: str, code: int = 0) -> CommandResult:
        """Commit the changes, and wait for their deployment to end with the exit code `code`."""
        self.repository.commit({}, subject)
        return self.run("sync", "--wait", code=code)

    def results(self) -> dict[str, str]:
        return {one["subject"]: one["result"] for one in self.run("history", "-o", "json").json()["items"]}

    def problems(self) -> list[str]:
        return [one.what for one in self.cluster[0].status().problems if one.level == "act"]

    def request(self, method: str = "GET") -> str:
        """Send a request through the ingress proxy, and return the response, or the error."""
        host = self.cluster[0].host_of
        curl = ["curl", "-sSf", "--max-time", "30", "-X", method, "-H", "Host: shop.test", f"http://{host.address}/"]
        done = subprocess.run([*host.enter, *curl], capture_output=True, text=True, check=False)
        return (done.stdout + done.stderr).strip()

    def until_page(self, text: str) -> None:
        self.cluster.eventually(lambda: self.request() == text, f"the shop says {text}", SECONDS)

    @contextmanager
    def losing_no_request(self) -> Iterator[Counter[str]]:
        """Send requests for the duration of the block, and count the responses by version. None may fail."""
        seen, done = Counter[str](), threading.Event()

        def send() -> None:
            while not done.wait(0.05):
                seen[re.sub(r"^(version \d+):.*", r"\1", self.request())] += 1

        thread = threading.Thread(target=send)
        thread.start()
        try:
            yield seen
        finally:
            done.set()
            thread.join()
        assert seen
        assert all(response.startswith("version") for response in seen), seen


@pytest.fixture
def shop(tmp_path: Path) -> Iterator[Shop]:
    """Start a manager and a worker, with the database on the worker, and take two orders."""
    code = layer(entry("app/shop.py", (EXAMPLE / "shop.py").read_bytes(), mode=0o644))
    images = applications.postgres_image(), applications.redis_image(), applications.nginx_image()
    with cluster_of(2) as cluster:
        cluster.form(1)
        shop = Shop(cluster, tmp_path)
        for image in (*images, applications.gunicorn_image("shop:1", code)):
            (tmp_path / "image.tar").write_bytes(image)
            shop.run("image", "push", "--file", tmp_path / "image.tar")
        (tmp_path / "credentials").write_text("RESTIC_PASSWORD=swordfish\n")
        shop.run("backup", "target", "add", "nas", tmp_path / "nas", "--credentials", tmp_path / "credentials")
        shop.run("node", "update", "--entry", "on", "node1")
        shop.run("node", "update", "--label-add", "database=yes", "node2")
        shop.edit("  db:\n    image", "  db:\n    deploy: {placement: {constraints: [node.labels.database == yes]}}\n    image")
        shop.repository.commit({}, "version 1")
        shop.run("source", "add", "ops", "--git", shop.repository.path, "--interval", "1h")
        shop.run("sync", "--wait")
        shop.until_page("version 1: 0 orders, 0 shipped")
        assert [shop.request("POST") for _ in range(2)] == ["order 1", "order 2"]
        shop.until_page("version 1: 2 orders, 2 shipped")
        yield shop


def test_example_shop_stack_loses_no_requests_or_data_during_routine_cluster_operations(shop: Shop) -> None:
    _release_and_roll_back(shop)
    _crash_and_rename_the_proxy(shop)
    _run_the_report_and_a_command(shop)
    _rename_the_stack(shop)
    _lose_the_database_host(shop)


def _release_and_roll_back(shop: Shop) -> None:
    with shop.losing_no_request() as seen:
        shop.edit('VERSION: "1"', 'VERSION: "2"')
        shop.deploy("version 2")
        shop.edit('VERSION: "2"', 'VERSION: "3"')
        shop.deploy("bad migration", code=6)
        shop.edit("no-store", "no-cache", "nginx.conf")
        shop.deploy("unrelated", code=6)
        shop.repository.commit({"README.md": "documentation"}, "documentation")
        shop.run("sync", "--wait", code=6)
        results = shop.results()
        assert [results[subject] for subject in ("version 1", "version 2")] == ["converged"] * 2
        assert "converged" not in [results[subject] for subject in ("bad migration", "unrelated", "documentation")]
        shop.until_page("version 2: 2 orders, 2 shipped")
    assert set(seen) == {"version 1", "version 2"}
    shop.edit('VERSION: "3"', 'VERSION: "2"')


def _run_the_report_and_a_command(shop: Shop) -> None:
    script = "import shop; print(shop.VERSION, *shop.query('select 7'))"
    assert shop.run("run", "shop_web", "python3", "-c", script).out == "2 7\n"
    assert re.fullmatch(r"version 2: \d+ orders are waiting\n", shop.run("run", "shop_report").out)


def _crash_and_rename_the_proxy(shop: Shop) -> None:
    with shop.losing_no_request():
        shop.edit("listen 80;", "lisen 80;", "nginx.conf")
        shop.deploy("typo", code=6)
        shop.edit("lisen 80;", "listen 80;", "nginx.conf")
        shop.edit("  proxy:\n", "  nginx:\n")
        shop.deploy("rename the proxy")
        shop.cluster.eventually(lambda: "shop_proxy" not in shop.cluster[0].services(), "the old service has stopped")


def _rename_the_stack(shop: Shop) -> None:
    shop.folder = shop.folder.rename(shop.folder.with_name("store"))
    held = shop.deploy("rename the stack", code=1)
    assert "`name: shop_pgdata`" in held.err
    assert "stack store of source ops is waiting for a decision about data" in shop.problems()
    assert shop.request() == "version 2: 2 orders, 2 shipped"
    shop.edit("pgdata: {}", "pgdata: {name: shop_pgdata}")
    shop.deploy("keep the data")
    shop.until_page("version 2: 2 orders, 2 shipped")


def _lose_the_database_host(shop: Shop) -> None:
    assert "paused for" in shop.run("volume", "backup", "shop_pgdata").out
    shop.cluster[1].kill()
    shop.cluster[1].clear()
    shop.cluster.eventually(lambda: any("node2" in problem for problem in shop.problems()), "the lost host is a problem")
    shop.cluster.eventually(lambda: shop.cluster[0].nodes()["node2"].state == "down", "the host is down")
    shop.run("node", "update", "--label-add", "database=yes", "node1")

    restored = shop.run("volume", "restore", "shop_pgdata", "--to", "node1")
    assert "`stackd backup resume shop_pgdata`" in restored.err
    shop.until_page("version 2: 2 orders, 2 shipped")

    pause = "the scheduled backups of shop_pgdata are paused"
    assert pause in shop.problems()
    (snapshot,) = shop.run("volume", "snapshots", "shop_pgdata", "-o", "json").json()["items"]
    assert snapshot["exempt"] == "restored"
    shop.run("backup", "resume", "shop_pgdata")
    assert pause not in shop.problems()
