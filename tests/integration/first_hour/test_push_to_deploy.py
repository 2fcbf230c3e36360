"""The commands of examples/stacks/documents/README.md lead from a repository in Gitea to HTTPS, and then a push is enough.

The host is a network namespace without systemd or access to a registry, which makes these differences:

- The Debian package is unpacked into a folder, and the test starts its daemon in place of `stackd service-unit install`.
- The images of Docker Hub are built from Debian's packages. The one of Python has the application's requirements already.
- The host name is `documents.localhost`, so that no certificate authority is asked.
- The repository, and so the stack, is named `shop`.
"""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
import threading
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from stackd.engine.state.values import Role
from tests.support.hosts.build_client import build_client
from tests.support.hosts.cluster import cluster_of
from tests.support.hosts.dockerd import private_dockerd
from tests.support.hosts.namespaces import network_of_hosts
from tests.support.images import applications
from tests.support.servers.gitea import REPOSITORY, gitea_server
from tests.support.transcripts import Shell, Step, steps

pytestmark = [
    pytest.mark.long,
    pytest.mark.needs("root", "net", "docker", "git", "gitea", "haproxy", "postgres", "applications"),
    pytest.mark.timeout(2400),
]

EXAMPLE = Path(__file__).parents[3] / "examples/stacks/documents"
SECONDS = 600.0

MIGRATION = """from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [("documents", "0001_initial")]
    operations = [migrations.AddField("document", "title", models.TextField(null=True))]
"""
ON_SECOND_NODE = """
  reader:
    build: .
    command: sleep 100000
    deploy: {placement: {constraints: [node.hostname == node2]}}

  queue:
"""


class Owner:
    """A person with a clone of the application on a new server."""

    def __init__(self, home, cluster, gitea):
        self.home = home
        self.cluster = cluster
        self.node = cluster[0]
        self.clone = shutil.copytree(EXAMPLE, home / "documents", ignore=shutil.ignore_patterns("__pycache__"))
        self.remote = f"{gitea.address}/{REPOSITORY}.git"
        (home / "token").write_text(gitea.token)
        (home / ".git-credentials").write_text(gitea.address.replace("://", f"://example:{gitea.token}@"))
        (home / ".gitconfig").write_text(
            "[user]\nname = Ann\nemail = ann@example.org\n[credential]\nhelper = store\n"
            f"[http]\nsslCAInfo = {gitea.certificate}\n"
        )
        path = f"{Path(self.node.program[0]).parent}:{self.node.environment['PATH']}"
        self._shell = Shell(home, self.node.where, {"PATH": path, "LANG": "C.UTF-8", "STACKD_DATA_DIR": str(self.node.data)})
        self.run("cd documents && git init -b main && git add . && git commit -m first")
        self.run(f"git remote add origin {self.remote} && git push -u origin main")

    def run(self, command, code=0):
        command = command.replace("https://git.example.org/you/documents.git", self.remote)
        command = command.replace("documents.example.org", "documents.localhost")
        done = self._shell.run(Step("", (command,)), SECONDS)
        print(f"$ {command}\n{done.stdout}")
        assert done.returncode == code, f"{command}\n{done.stdout}\n{self.cluster.report()}"
        return done.stdout

    def edit(self, name, old, new):
        text = (self.clone / name).read_text()
        assert old in text
        (self.clone / name).write_text(text.replace(old, new))

    def push(self):
        self.run("git add . && git commit -m change && git push")

    def read_version(self):
        """Return the version on the application's page, or else what went wrong."""
        curl = ["curl", "-sS", "--noproxy", "*", "--max-time", "30", "--cacert", self.home / "root.pem"]
        command = [*self.node.where, *curl, "https://documents.localhost/"]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        found = re.search(r"Version (\d+), served over https", done.stdout)
        return found[1] if found else done.stdout + done.stderr

    @contextmanager
    def visited(self):
        """Load the page again and again during the block, and provide the list of the results."""
        results = []
        done = threading.Event()

        def visit():
            while not done.wait(0.1):
                results.append(self.read_version())

        thread = threading.Thread(target=visit)
        thread.start()
        try:
            yield results
        finally:
            done.set()
            thread.join()
        print(f"{len(results)} requests")


@pytest.fixture
def packaged_command(tmp_path):
    """Build the Debian package, unpack it, and return the path of its `stackd`."""
    subprocess.run([sys.executable, "-m", "stackd.packager", "--out", tmp_path], check=True)
    root = tmp_path / "root"
    subprocess.run(["dpkg-deb", "--extract", *tmp_path.glob("stackd_*.deb"), root], check=True)
    command = root / "usr/bin/stackd"
    command.write_text(command.read_text().replace("#!", f"#!{root}", 1))
    return str(command)


@pytest.fixture
def owner(tmp_path, packaged_command):
    with ExitStack() as stack:
        network = stack.enter_context(network_of_hosts(2))
        host = network.hosts[0]
        host.run("ip", "route", "replace", "default", "via", network.hosts[1].address)
        engine = stack.enter_context(private_dockerd(namespace=host.namespace, hostname="node1", firewall=True))
        for image in (applications.postgres_image, applications.redis_image, applications.nginx_image):
            engine.docker("load", data=image())
        engine.docker("load", data=applications.documents_base_image(EXAMPLE))
        gitea = stack.enter_context(gitea_server(host.enter))
        cluster = stack.enter_context(cluster_of(2, engines=[engine], network=network, started=False))
        for node in cluster.nodes:
            node.program = (packaged_command,)
        cluster[0].environment = build_client(tmp_path) | {"GIT_SSL_CAINFO": str(gitea.certificate)}
        cluster[0].start()
        yield Owner(tmp_path, cluster, gitea)


def test_eight_commands_lead_to_https_and_then_a_push_is_enough(owner):
    variables, setup = steps(EXAMPLE / "README.md")
    assert len([command for command in setup.commands if not command.startswith("git ")]) <= 8
    assert setup.commands[0] == "stackd service-unit install"
    outputs = [owner.run(command) for command in (*variables.commands, *setup.commands[1:])]
    assert "https://documents.localhost" in outputs[-1]
    owner.run("stackd trust --print > ~/root.pem")
    owner.cluster.eventually(lambda: owner.read_version() == "1", "the page is served")

    with owner.visited() as versions:
        owner.edit("documents/__init__.py", 'VERSION = "1"', 'VERSION = "2"')
        owner.edit("documents/models.py", "    words =", "    title = models.TextField(null=True)\n    words =")
        (owner.clone / "documents/migrations/0002_title.py").write_text(MIGRATION)
        owner.push()
        owner.cluster.eventually(lambda: "2" in versions, "the push alone releases version 2", SECONDS)
        owner.run("stackd sync --wait")
    assert set(versions) == {"1", "2"}  # without its column, version 2 answers with an error

    with owner.visited() as versions:
        tasks = {task.id for task in owner.node.running_tasks()}
        owner.edit("documents/__init__.py", 'VERSION = "2"', 'VERSION = "3"')
        owner.edit("Dockerfile", "USER www-data", "RUN no-such-program\nUSER www-data")
        owner.push()
        assert "no-such-program: not found" in owner.run("stackd sync --wait", code=5)
        assert "the build of shop_" in owner.run("stackd status || true")
        assert {task.id for task in owner.node.running_tasks()} == tasks
    assert set(versions) == {"2"}

    with owner.visited() as versions:
        owner.run("stackd rollback shop --yes")
        assert owner.read_version() == "1"
    assert set(versions) == {"1", "2"}

    second = owner.cluster[1]
    second.start()
    second.join(owner.cluster.token(Role.WORKER), owner.node.join_address)
    owner.edit("Dockerfile", "RUN no-such-program\n", "")
    owner.edit("compose.yaml", "\n  queue:\n", ON_SECOND_NODE)
    owner.push()
    owner.run("stackd sync --wait")
    assert [task.node for task in owner.node.running_tasks("shop_reader")] == ["node2"]
    assert second.engine is None
    assert 'VERSION = "3"' in owner.run("stackd exec shop_reader cat documents/__init__.py")
