"""The reader of the quickstart and the tutorial, who has a shop in a private Gitea, a laptop, and servers behind sshd.

All hosts are network namespaces without systemd or the internet, which makes these differences:

- The daemons already run, so `service-unit install` is left out. `tests/vm` covers it.
- The images of Docker Hub are made of Debian's packages.
- The host names end in `.test`, so the cluster signs their certificates.
- Commands that name the repository also get Gitea's certificate.
"""

import time
from contextlib import contextmanager

from ruamel.yaml import YAML

from tests.manual.pages import Page, shows
from tests.support.builders.sources import write
from tests.support.hosts.laptop import SECONDS, laptop_with_servers
from tests.support.images import applications

NEEDS = ("root", "net", "docker", "busybox", "git", "gitea", "sshd", "haproxy", "postgres", "applications")

PROGRAM = """import os, pathlib, uuid
from contextlib import closing
import psycopg2

VERSION = 1

def application(request, respond):
    with closing(psycopg2.connect(os.environ["DATABASE_URL"])) as database, database, database.cursor() as cursor:
        cursor.execute("create table if not exists orders (id serial)")
        if request["PATH_INFO"] == "/order":
            cursor.execute("insert into orders default values")
            pathlib.Path("/uploads", uuid.uuid4().hex).touch()
        cursor.execute("select count(*) from orders")
        data = f"{cursor.fetchone()[0]} orders, {len(os.listdir('/uploads'))} uploads"
    respond("200 OK", [])
    return [f"version {VERSION}, {os.environ['PAYMENT_KEY']}, {data}".encode()]
"""
DOCKERFILE = """FROM python:3
RUN mkdir /uploads && chown www-data /uploads
WORKDIR /app
COPY . .
CMD ["gunicorn", "--bind", "0.0.0.0:8000", "app"]
"""
FILES = {
    "app.py": PROGRAM,
    "Dockerfile": DOCKERFILE,
    ".gitignore": ".env*\n",
    ".env": "DB_PASSWORD=laptop-password\nPAYMENT_KEY=laptop-key\n",
}


class ShopOwner:
    """A person who types what the pages say. `words` maps their example values to those of the test."""

    def __init__(self, laptop):
        self.laptop = laptop
        self.run = laptop.run
        self.quickstart = Page("getting-started/quickstart.md")
        authority = f"--ca {laptop.gitea.certificate}"
        self.words = {
            "stackd launch": f"stackd launch {authority}",
            "https://git.example.org/you/shop.git": f"{laptop.gitea.address}/example/shop.git {authority}",
            "shop.example.org": "shop.test",
            "staging.example.org": "staging.test",
        }
        self.words |= {f"203.0.113.{number}": address for number, address in enumerate(laptop.addresses[:-1], 7)}

    def reworded(self, text):
        for example, actual in self.words.items():
            text = text.replace(example, actual)
        return text

    def follow(self, block, *numbers):
        """Run a block's commands, or those with the given numbers, and return their output."""
        commands = [command for command, _ in block.commands(*numbers) if "service-unit install" not in command]
        return "".join(self.run(self.reworded(command)) for command in commands)

    def check_output(self, block, output):
        assert shows(self.reworded(block.text), output), f"the page shows:\n{block.text}\nnot:\n{output}"

    def type_in_editor(self, *lines):
        """Make the editor set these variables, each given as NAME=VALUE."""
        script = "".join(f"sed -i /^{line.partition('=')[0]}=/d $1; echo {line} >>$1\n" for line in lines)
        write(self.laptop.home, {"editor": script})
        self.laptop.environment["EDITOR"] = f"sh {self.laptop.home}/editor"

    def add_keys(self, name, block):
        """Merge a block into a YAML file of the checkout."""
        yaml = YAML()
        yaml.preserve_quotes = True
        path = self.laptop.folder / name
        document = yaml.load(path)
        _merge(document, yaml.load(block.text))
        yaml.dump(document, path)

    def set_version(self, expression):
        self.run(f"sed -i 's/^VERSION = .*/VERSION = {expression}/' app.py")

    def visit(self, host="shop.test", path="", server=0):
        return self.run(self.laptop.curl(host, path, server), code=None)

    def until(self, probe, what):
        return self.laptop.cluster.eventually(lambda: probe() or time.sleep(1), what, SECONDS)

    def await_page(self, text, host="shop.test", server=0):
        self.until(lambda: self.visit(host, server=server) == text, f"{host} shows {text}")

    def launch(self):
        """Launch the quickstart's application on a terminal, accept all proposals, and return the screen."""
        self.laptop.create_repository("shop", FILES | {"compose.yaml": self.quickstart["The application"].text})
        self.type_in_editor("DB_PASSWORD=live-password", "PAYMENT_KEY=live-key")
        dialogue = [
            ("Token that may read", f"{self.laptop.gitea.token}\n"),
            ("Press Enter to edit", "\n"),
            ("Host name for web", "shop.test\n"),
            ("[none]", "\n"),
            ("before each release", "\n"),
            ("Back up the data", "none\n"),  # the tutorial adds a target elsewhere
            ("Press Enter to accept", "\n"),
            ("Go on?", "\n"),
            ("Serve a webhook", "\n"),
        ]
        code, screen = self.laptop.converse(self.reworded(self.quickstart["Launch it"].command()), dialogue)
        assert code == 0, screen
        return screen


def _merge(document, additions):
    for key, value in additions.items():
        if key in document:
            _merge(document[key], value)
        else:
            document[key] = value


def left_out(page):
    """Return the commands and lines of a page that the test hasn't used."""
    return [line for block in page.blocks for line in block.left_out()]


@contextmanager
def shop_owner(home, servers):
    with laptop_with_servers(home, servers) as laptop:
        for image in (applications.postgres_image(), applications.gunicorn_image("python:3")):
            for node in laptop.cluster.nodes[:servers]:
                node.load_image(image)
        yield ShopOwner(laptop)
