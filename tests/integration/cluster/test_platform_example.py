"""The applications in examples/stacks/platform follow their platform's changes, on real servers and under traffic."""

from __future__ import annotations

import shutil
import subprocess
import threading
import time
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
    pytest.mark.needs("root", "net", "git", "haproxy", "postgres", "applications"),
    pytest.mark.timeout(1800),
]

EXAMPLE = Path(__file__).parents[3] / "examples" / "stacks" / "platform"
APPLICATIONS = ("orders", "billing")
SECONDS = 300.0
WAITING_SECONDS = 45
COLUMNS = (
    "select string_agg(column_name, ' ' order by ordinal_position) from information_schema.columns where table_name = 'orders'"
)


class Company:
    """The example as a git repository that a cluster follows."""

    def __init__(self, cluster: Cluster, home: Path) -> None:
        self.cluster = cluster
        self.repository = Repository(home / "ops")
        shutil.copytree(EXAMPLE, self.repository.path, dirs_exist_ok=True)

    def run(self, *arguments: str | Path, code: int = 0) -> CommandResult:
        done = self.cluster[0].cli(*arguments, seconds=SECONDS)
        assert done.code == code, f"{arguments}: {done.out}{done.err}\n{self.cluster.report()}"
        return done

    def push_images(self, home: Path) -> None:
        code = layer(entry("app/company.py", (EXAMPLE / "company.py").read_bytes(), mode=0o644))
        for image in (applications.postgres_image(), applications.gunicorn_image("company:1", code)):
            (home / "image.tar").write_bytes(image)
            self.run("image", "push", "--file", home / "image.tar")

    def migrate(self, schema: int, code: int = 0, source: str = "ops") -> CommandResult:
        """Commit the next schema to all stacks, and wait for the deployment to end with the exit code `code`."""
        for file in self.repository.path.glob("*/stack.yaml"):
            file.write_text(file.read_text().replace(f'SCHEMA: "{schema - 1}"', f'SCHEMA: "{schema}"'))
        self.repository.commit({}, f"schema {schema}")
        return self.run("sync", source, "--wait", code=code)

    def request(self, application: str, environment: str = "production", method: str = "GET") -> str:
        """Send a request through the ingress proxy, and return the response, or the error."""
        host = self.cluster[0].host_of
        curl = [
            "curl",
            "-sSf",
            "--max-time",
            "30",
            "-X",
            method,
            "-H",
            f"Host: {application}.{environment}.test",
            f"http://{host.address}/",
        ]
        done = subprocess.run([*host.enter, *curl], capture_output=True, text=True, check=False)
        return (done.stdout + done.stderr).strip()

    def select(self, platform: str, query: str) -> str:
        """Ask the database of a platform stack directly."""
        return self.run("exec", f"{platform}_db", "psql", "-h", "127.0.0.1", "-U", "company", "-tAc", query).out.strip()

    def stored_orders(self) -> tuple[int, int]:
        """Return the number of orders in production's database, and in staging's."""
        count = "select count(*) from orders"
        return int(self.select("platform", count)), int(self.select("platform-staging", count))

    def until_served(self, schema: int) -> None:
        def is_served() -> bool:
            pages = (self.request(name, environment) for name in APPLICATIONS for environment in ("production", "staging"))
            return all(page.startswith(f"schema {schema}:") for page in pages)

        self.cluster.eventually(is_served, f"both environments to serve schema {schema}", SECONDS)

    def failed_applications(self) -> list[str]:
        tasks = (task for name in APPLICATIONS for task in self.run("ps", name, "--all", "-o", "json").json()["items"])
        return [task["name"] for task in tasks if task["state"] in ("failed", "rejected")]

    @contextmanager
    def traffic(self) -> Iterator[Counter[str]]:
        """Send requests to both applications for the duration of the block, and count the responses."""
        seen, done = Counter[str](), threading.Event()

        def send() -> None:
            while not done.wait(0.1):
                seen.update(map(self.request, APPLICATIONS))

        thread = threading.Thread(target=send)
        thread.start()
        try:
            yield seen
        finally:
            done.set()
            thread.join()
        seen.update(map(self.request, APPLICATIONS))


def pages(*schemas: int) -> set[str]:
    return {f"schema {schema}: 1 orders" for schema in schemas}


def test_applications_follow_their_platform_without_a_failed_request(tmp_path: Path) -> None:
    with cluster_of(1) as cluster:
        cluster.form(1)
        company = Company(cluster, tmp_path)
        company.push_images(tmp_path)
        company.run("node", "update", "--entry", "on", "node1")

        company.repository.commit({}, "schema 1")
        company.run("source", "add", "ops", "--git", company.repository.path, "--interval", "1h", "--environment", "production")
        company.run("sync", "--wait")
        assert set(map(company.request, APPLICATIONS)) == pages(1)
        assert not [problem.what for problem in cluster[0].status().problems if problem.level == "act"]

        with company.traffic() as seen:
            company.migrate(2)
        assert seen.keys() == pages(1, 2), seen

        with company.traffic() as seen:
            assert "platform_migrate" in company.migrate(3, code=6).err
        assert seen.keys() == pages(2), seen
        assert "changes to orders are waiting for platform" in cluster[0].cli("status").out

        with company.traffic() as seen:
            company.migrate(4)
        assert seen.keys() == pages(2, 4), seen
        assert not company.failed_applications()


def test_staging_keeps_its_writes_and_a_broken_platform_from_production_through_promotion_and_drains(tmp_path: Path) -> None:
    with cluster_of(3) as cluster:
        cluster.form(1)
        company = Company(cluster, tmp_path)
        company.push_images(tmp_path)
        company.run("node", "update", "--entry", "on", "node1")
        company.repository.commit({}, "schema 1")
        git = ("--git", company.repository.path, "--interval", "1h")
        company.run("source", "add", "ops", *git, "--environment", "production")
        company.run("sync", "ops", "--wait")
        company.run("source", "add", "staging", *git, "--environment", "staging", "--suffix", "-staging")
        company.run("sync", "staging", "--wait")
        company.run("source", "update", "ops", "--after", "staging", "--after-time", f"{WAITING_SECONDS}s")
        company.until_served(1)
        assert company.request("orders", "staging", "POST") == "schema 1: 2 orders"
        assert company.stored_orders() == (1, 2)
        assert not [problem.what for problem in cluster[0].status().problems if problem.kind == "hazard"]

        # This migration succeeds, and takes away the column that the applications read.
        platform = company.repository.path / "platform" / "stack.yaml"
        working = platform.read_text()
        renaming = """[python3, -c, "import company; company.query('alter table orders rename id to number')"]"""
        company.repository.commit({"platform/stack.yaml": working.replace("[python3, company.py]", renaming)}, "rename")
        company.run("sync", "staging", "--wait")
        overdue = time.monotonic() + WAITING_SECONDS + 15

        def is_kept_back() -> bool:
            assert "500" in company.request("orders", "staging")
            assert company.request("orders") == "schema 1: 1 orders"
            return time.monotonic() > overdue

        cluster.eventually(is_kept_back, "the waiting time to pass", SECONDS)
        (wait,) = (problem for problem in cluster[0].status().problems if problem.kind == "promotion")
        assert (wait.stack, "orders-staging_web" in wait.why) == ("platform", True), wait
        assert (company.select("platform", COLUMNS), company.select("platform-staging", COLUMNS)) == ("id", "number")

        platform.write_text(working)
        company.migrate(2, source="staging")
        company.until_served(2)
        company.run("sync", "ops", "--wait")
        assert company.select("platform", COLUMNS) == "id note"

        for round_, node in enumerate(("node1", "node2", "node3"), start=1):
            company.run("node", "update", "--availability", "drain", "--yes", node)
            assert not [task.name for task in cluster[0].running_tasks() if task.node == node]
            company.run("node", "update", "--availability", "active", node)
            company.until_served(2)
            assert company.request("billing", "production", "POST").startswith("schema 2:")
            assert company.request("billing", "staging", "POST").startswith("schema 2:")
            assert company.request("orders", "staging", "POST").startswith("schema 2:")
            assert company.stored_orders() == (1 + round_, 2 + 2 * round_)
