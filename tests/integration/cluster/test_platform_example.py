"""The applications in examples/stacks/platform follow their platform's changes, on real servers and under traffic."""

from __future__ import annotations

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
    pytest.mark.needs("root", "net", "git", "haproxy", "postgres", "applications"),
    pytest.mark.timeout(900),
]

EXAMPLE = Path(__file__).parents[3] / "examples" / "stacks" / "platform"
APPLICATIONS = ("orders", "billing")
SECONDS = 300.0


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

    def migrate(self, schema: int, code: int = 0) -> CommandResult:
        """Commit the next schema to all stacks, and wait for the deployment to end with the exit code `code`."""
        for file in self.repository.path.glob("*/stack.yaml"):
            file.write_text(file.read_text().replace(f'SCHEMA: "{schema - 1}"', f'SCHEMA: "{schema}"'))
        self.repository.commit({}, f"schema {schema}")
        return self.run("sync", "--wait", code=code)

    def request(self, application: str) -> str:
        """Send a request through the ingress proxy, and return the response, or the error."""
        host = self.cluster[0].host_of
        curl = ["curl", "-sSf", "--max-time", "30", "-H", f"Host: {application}.test", f"http://{host.address}/"]
        done = subprocess.run([*host.enter, *curl], capture_output=True, text=True, check=False)
        return (done.stdout + done.stderr).strip()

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
    code = layer(entry("app/company.py", (EXAMPLE / "company.py").read_bytes(), mode=0o644))
    with cluster_of(1) as cluster:
        cluster.form(1)
        company = Company(cluster, tmp_path)
        for image in (applications.postgres_image(), applications.gunicorn_image("company:1", code)):
            (tmp_path / "image.tar").write_bytes(image)
            company.run("image", "push", "--file", tmp_path / "image.tar")
        company.run("node", "update", "--entry", "on", "node1")

        company.repository.commit({}, "schema 1")
        company.run("source", "add", "ops", "--git", company.repository.path, "--interval", "1h")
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
