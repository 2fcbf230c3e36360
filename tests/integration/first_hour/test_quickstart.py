"""A reader of the quickstart deploys a Compose repository, breaks it, rolls it back and changes its password.

The server is a network namespace without systemd or a registry. So the test starts the daemon itself, the images are made of
Debian's packages, the remote is a local folder, and the host name is `app.localhost`.
"""

import re
import subprocess
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.hosts.build_client import build_client
from tests.support.hosts.cluster import cluster_of
from tests.support.hosts.dockerd import private_dockerd
from tests.support.hosts.namespaces import network_of_hosts
from tests.support.hosts.node import STACKD
from tests.support.images import applications
from tests.support.transcripts import Shell, Step, steps

pytestmark = [
    pytest.mark.long,
    pytest.mark.needs("root", "net", "docker", "git", "haproxy", "postgres", "applications"),
    pytest.mark.timeout(1800),
]

PAGE = Path(__file__).parents[3] / "docs/getting-started/quickstart.md"
SECONDS = 400.0
EDITOR = "sed -i s/old-password/new-password/"

PROGRAM = """import http.server, os, signal, sys
import psycopg2

VERSION = 1

class Page(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        database = psycopg2.connect(os.environ["DATABASE_URL"])
        password = database.info.password
        database.close()
        self.send_response(200)
        self.end_headers()
        self.wfile.write(f"version {VERSION} with {password}".encode())

signal.signal(signal.SIGTERM, lambda *_: sys.exit())
http.server.ThreadingHTTPServer(("", 8000), Page).serve_forever()
"""
FILES = {
    "app.py": PROGRAM,
    "Dockerfile": 'FROM python:3\nCOPY app.py /\nCMD ["python3", "/app.py"]\n',
    ".gitignore": ".env*\n",
    ".env": "DB_PASSWORD=old-password\n",
}


class Reader:
    """A person with a clone of the application on a new server."""

    def __init__(self, home, cluster):
        self.home = home
        self.cluster = cluster
        self.node = cluster[0]
        (home / "app").mkdir()
        compose_file = re.search(r"```yaml\n(.*?)```", PAGE.read_text(), re.DOTALL)[1]
        for name, text in (FILES | {"compose.yaml": compose_file}).items():
            (home / "app" / name).write_text(text.replace("app.example.org", "app.localhost"))
        (home / ".gitconfig").write_text("[user]\nname = test\nemail = test@example.org\n[init]\ndefaultBranch = main\n")
        path = f"{Path(STACKD[0]).parent}:{self.node.environment['PATH']}"
        variables = {"PATH": path, "LANG": "C.UTF-8", "STACKD_DATA_DIR": str(self.node.data), "EDITOR": EDITOR}
        self._shell = Shell(home, self.node.where, variables)
        self.run("git init --bare app.git && cd app && git init && git add . && git commit -m first")
        self.run("git remote add origin ~/app.git && git push -u origin main")

    def run(self, command, code=0):
        command = command.replace("https://git.example.org/you/app.git", str(self.home / "app.git"))
        done = self._shell.run(Step("", (command,)), SECONDS)
        print(f"$ {command}\n{done.stdout}")
        assert done.returncode == code, f"{command}\n{done.stdout}\n{self.cluster.report()}"
        return done.stdout

    def follow(self, step):
        return [self.run(command) for command in step.commands if command != "stackd service-unit install"]

    def release(self, script, code=0):
        self.run(f"{script} && git commit -am change && git push")
        return self.run("stackd sync --wait", code)

    def read_page(self):
        curl = ["curl", "-sS", "--noproxy", "*", "--cacert", self.home / "root.pem", "https://app.localhost/"]
        done = subprocess.run([*self.node.where, *curl], capture_output=True, text=True, check=False)
        return done.stdout + done.stderr


@pytest.fixture
def reader(tmp_path):
    with ExitStack() as stack:
        network = stack.enter_context(network_of_hosts(2))
        host = network.hosts[0]
        host.run("ip", "route", "replace", "default", "via", network.hosts[1].address)
        engine = stack.enter_context(private_dockerd(namespace=host.namespace, hostname="node1", firewall=True))
        engine.docker("load", data=applications.postgres_image())
        engine.docker("load", data=applications.gunicorn_image("python:3"))
        cluster = stack.enter_context(cluster_of(2, engines=[engine], network=network, started=False))
        cluster[0].environment = build_client(tmp_path)
        cluster[0].start()
        yield Reader(tmp_path, cluster)


def test_application_is_deployed_broken_rolled_back_and_given_a_new_password(reader):
    set_up, deploy, roll_back, change_password = steps(PAGE)
    assert sum(command.startswith("stackd") for command in (*set_up.commands, *deploy.commands)) <= 10
    reader.follow(set_up)
    assert "https://app.localhost" in reader.follow(deploy)[-1]
    reader.run("stackd trust --print > ~/root.pem")
    assert reader.read_page() == "version 1 with old-password"
    assert "old-password" not in reader.run("git log --patch")
    reader.run("stackd status && stackd logs app")

    reader.release("sed -i 's/VERSION = 1/VERSION = 2/' app.py")
    assert reader.read_page() == "version 2 with old-password"

    reader.release("sed -i 's/VERSION = 2/VERSION = misspelt/' app.py", code=6)
    assert reader.read_page() == "version 2 with old-password"
    assert "NameError" in reader.run("stackd status || true")
    reader.run("git revert --no-edit HEAD && git push && stackd sync --wait && stackd status")

    reader.follow(roll_back)
    assert reader.read_page() == "version 1 with old-password"
    reader.release("sed -i 's/VERSION = 2/VERSION = 3/' app.py")

    reader.follow(change_password)
    assert reader.read_page() == "version 3 with new-password"
