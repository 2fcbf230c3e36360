"""Runs the commands of the pages on backups and recovery against a cluster with PostgreSQL."""

import json
import os
import re
import shlex
import shutil
import subprocess
import tarfile
from contextlib import ExitStack, contextmanager
from pathlib import Path

from ruamel.yaml import YAML

from tests.manual.pages import Page
from tests.support.hosts.cluster import cluster_of
from tests.support.hosts.dockerd import private_dockerd
from tests.support.hosts.namespaces import network_of_hosts
from tests.support.images.archives import docker_archive, entry, layer
from tests.support.images.rootfs import NOBODY, postgres_archive
from tests.support.needs import POSTGRES

DOCS = Path(__file__).parents[3] / "docs"
PAGES = (DOCS / "guides/volumes-and-backups.md", DOCS / "operations/recovery.md")
PASSWORD = "example"
PATIENCE_SECONDS = 180

_PART = re.compile(
    r"^ *```(?P<language>\w*)\n(?P<text>.*?)^ *```|^#+ (?P<heading>[^\n]+)|\| `(?P<cell>stackd [^`]+)` \|$", re.M | re.S
)

_DATA = "var/lib/postgresql/data"
_ENTRYPOINT = """
[ -e $PGDATA/PG_VERSION ] || initdb -U postgres --locale C --no-sync
rm -f $PGDATA/postmaster.pid
exec postgres -k /tmp -c listen_addresses= -c shared_buffers=16MB
"""


def read_pages():
    """Return the commands and the files of the pages, each by heading, without the sections that other tests run."""
    blocks = [block for page in PAGES for block in Page(page).blocks]
    own = {block.heading for block in blocks if block.mark.endswith("recovery/manual.py")}
    run_elsewhere = {block.heading for block in blocks} - own
    commands, files, heading = {}, {}, ""
    for part in (part for page in PAGES for part in _PART.finditer(page.read_text())):
        heading = part["heading"] or heading
        if heading in run_elsewhere:
            continue
        if part["language"] == "yaml":
            files[heading] = YAML(typ="safe", pure=True).load(part["text"])
        elif part["language"] == "text":
            files[heading] = part["text"]
        elif part["cell"] or part["language"] == "":
            commands.setdefault(heading, []).extend(map(str.strip, (part["cell"] or part["text"]).splitlines()))
    return commands, files


COMMANDS, FILES = read_pages()


def _postgres_image():
    """Return an image that behaves like the official one, as far as the pages use it."""
    parents = (entry(name, kind=tarfile.DIRTYPE) for name in ("var", "var/lib", "var/lib/postgresql"))
    data = layer(*parents, entry(_DATA, kind=tarfile.DIRTYPE, mode=0o700, uid=NOBODY, gid=NOBODY))
    variables = [f"PATH={POSTGRES}:/bin", f"PGDATA=/{_DATA}", "PGHOST=/tmp"]
    return docker_archive(
        postgres_archive(), data, name="postgres:15", Cmd=["sh", "-c", _ENTRYPOINT], Env=variables, User="nobody"
    )


class Reader:
    """A user who types the pages' commands on the first node. `words` maps the pages' example values to the real ones."""

    def __init__(self, cluster, home):
        self.cluster, self.manager, self.home = cluster, cluster[0], home
        self.words = {
            "/mnt/nas/backups": home / "nas",
            "s3:https://s3.example.org/backups": home / "nas",
            "/backup/": f"{home}/",
            "/var/lib/stackd": self.manager.data,
            "203.0.113.7": self.manager.host_of.address,
            "node2": self.manager.name,
            "~/": f"{home}/",
            "force-new": "force-new --yes",
            "cluster restore": f"cluster restore --executor {self.manager.executor}",
        }
        if self.manager.engine:
            self.words["cluster restore"] += f" --docker-host {self.manager.engine.url}"
        (home / "postgres.tar").write_bytes(_postgres_image())

    def follow(self, heading, *numbers, **words):
        """Run the commands under a heading, or only those with the given numbers, and return their output."""
        replacements, output = self.words | words, ""
        for command in [COMMANDS[heading][number] for number in numbers] or COMMANDS[heading]:
            if command == "systemctl stop stackd":
                self.manager.stop()
            elif command in ("systemctl start stackd", "stackd service-unit install"):
                self.manager.start()
                self.until(lambda: not self.manager.waiting_for, "the manager's agent is connected")
            else:
                output += self.type(
                    re.sub("|".join(map(re.escape, replacements)), lambda one: str(replacements[one[0]]), command)
                )
        return output

    def attempt(self, command):
        program, *arguments = shlex.split(command, comments=True)
        variables = {"STACKD_DATA_DIR": str(self.manager.data), "STACKD_RESOLVE_IMAGE": "never", "RESTIC_PASSWORD": PASSWORD}
        return subprocess.run(
            [*self.manager.where, *(self.manager.program if program == "stackd" else [program]), *arguments],
            input=PASSWORD,
            env=os.environ | variables | {"RESTIC_CACHE_DIR": str(self.home / "cache")},
            cwd=self.home,
            capture_output=True,
            text=True,
            timeout=PATIENCE_SECONDS,
            check=False,
        )

    def type(self, command):
        done = self.attempt(command)
        print(f"$ {command}\n{done.stdout}{done.stderr}")
        assert done.returncode == 0, f"{command}: {done.stderr}\n{self.cluster.report()}"
        return done.stdout + done.stderr

    def until(self, probe, what):
        return self.cluster.eventually(probe, what, PATIENCE_SECONDS)

    def problem(self, kind):
        """Wait for a problem of a kind, and return it."""
        return self.until(lambda: next((one for one in self.manager.status().problems if one.kind == kind), None), kind)

    def write(self, name, stack):
        (self.home / name).parent.mkdir(exist_ok=True)
        (self.home / name).write_text(json.dumps(stack))

    def prepare(self):
        """Give the cluster the image that the pages' stack needs."""
        self.type("stackd image push --file postgres.tar")

    def deploy(self, stack):
        """Deploy the database, and give it the row 1."""
        self.prepare()
        self.write("shop.yaml", stack)
        self.type("stackd apply -f shop.yaml")
        self.add_row(1)

    def _query(self, sql):
        command = f"stackd exec shop_db psql -U postgres -qAtX -c 'create table if not exists orders (n int unique)' -c '{sql}'"
        self.until(lambda: self.manager.running_tasks("shop_db"), "the database runs")
        return self.until(lambda: (done := self.attempt(command)).returncode == 0 and done, "the database answers").stdout

    def add_row(self, number):
        self._query(f"insert into orders values ({number}) on conflict do nothing")

    def rows(self):
        return [int(one) for one in self._query("select n from orders order by n").split()]

    def database_node(self):
        return self.cluster.named(self.until(lambda: self.manager.running_tasks("shop_db"), "the database runs")[0].node)

    def switch_off(self, node):
        node.clear()
        self.until(lambda: self.manager.nodes()[node.name].state == "down", f"{node.name} is down")

    def delete_volumes(self, node):
        """Switch a node off, and delete its volumes."""
        node.clear()
        if node.engine:
            node.engine.docker("volume", "rm", *node.engine.docker("volume", "ls", "--quiet").split())
        else:
            shutil.rmtree(node.data / "process/volumes")

    def lose_host(self):
        self.words["OLD-NODE"] = self.manager.id
        self.delete_volumes(self.manager)
        shutil.rmtree(self.manager.data)

    def await_old_node(self):
        """Wait until the restored cluster knows that its former manager is down."""
        self.problem("node")


@contextmanager
def reader_of(executor, nodes, home, managers=1):
    """Provide a `Reader` of a new cluster whose nodes all use one executor."""
    with ExitStack() as stack:
        network = stack.enter_context(network_of_hosts(nodes))
        engines = [
            stack.enter_context(private_dockerd(namespace=host.namespace, hostname=f"node{host.number + 1}"))
            for host in (network.hosts if executor == "docker" else ())
        ]
        cluster = stack.enter_context(cluster_of(nodes, engines=engines, network=network))
        cluster.form(managers)
        yield Reader(cluster, home)
