"""A user who types what a page says, on the hosts of a real cluster. The hosts are network namespaces with no way out."""

import json
import os
import re
import subprocess
import time
from contextlib import ExitStack, contextmanager
from pathlib import Path

from tests.manual.pages import Block, shows
from tests.support.hosts.cluster import cluster_of
from tests.support.hosts.dockerd import private_dockerd
from tests.support.hosts.namespaces import PATH, network_of_hosts
from tests.support.hosts.node import STACKD
from tests.support.images.archives import busybox_image, docker_archive, entry, layer
from tests.support.transcripts import Shell, Step

PATIENCE_SECONDS = 180
IDLE = "trap exit TERM; sleep 9999 & wait"
"""A script that runs until it is stopped, and then ends at once."""

_OWN_NAMES = 'mount --bind "$0/.hosts" /etc/hosts && mount --bind "$0/.resolv.conf" /etc/resolv.conf && exec "$@"'
_GIT = "[user]\nname = test\nemail = test@example.org\n[init]\ndefaultBranch = main\n"


def serving(text, port=8000):
    """Return a script that serves a text over HTTP. The shell expands the text."""
    return f'mkdir -p /tmp/www; echo "{text}" >/tmp/www/index.html; httpd -p {port} -h /tmp/www; {IDLE}'


def stand_in(name, script=IDLE, programs=None, **settings):
    """Return the archive of a busybox image that runs a script. `programs` maps paths in it to further scripts."""
    files = [entry(path, f"#!/bin/sh\n{text}\n".encode(), mode=0o755) for path, text in (programs or {}).items()]
    return busybox_image(layer(*files), form=docker_archive, name=name, Cmd=["sh", "-c", script], **settings)


class Reader:
    """A user with a home directory that all hosts share. `words` maps a page's example values to those of the test."""

    def __init__(self, cluster, home):
        self.cluster, self.manager, self.home = cluster, cluster[0], home
        self.words = {}
        self.hosts_file = self.write(".hosts", "127.0.0.1 localhost\n")
        self.write(".resolv.conf", "nameserver 127.0.0.1\n")
        self.write(".gitconfig", _GIT)
        self.with_own_names = ("unshare", "--mount", "sh", "-c", _OWN_NAMES, str(home))

    def resolve(self, *names, to=None):
        """Make host names lead to an address, by default the first node's."""
        with self.hosts_file.open("a") as file:
            print(to or self.manager.host_of.address, *names, file=file)

    def reworded(self, text, words=None):
        words = self.words | (words or {})
        longest_first = "|".join(map(re.escape, sorted(words, key=len, reverse=True)))
        return re.sub(longest_first, lambda one: str(words[one[0]]), text) if words else text

    def write(self, name, content, words=None):
        """Write a block, a text, or data as JSON to a file under the home directory, and return its path."""
        text = content.text if isinstance(content, Block) else content
        path = self.home / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(self.reworded(text if isinstance(text, str) else json.dumps(text), words))
        return path

    def program(self, name, script):
        """Put a script on the user's PATH, in place of a program that can't run here."""
        self.write(f"bin/{name}", f"#!/bin/sh\n{script}\n").chmod(0o755)

    def image(self, name, *arguments, **options):
        """Load a `stand_in` image on every node."""
        for node in self.cluster.nodes:
            node.load_image(stand_in(name, *arguments, **options))

    def attempt(self, command, on=None) -> subprocess.CompletedProcess:
        """Run a command line in bash on a node. The directory and exported variables carry over to the next command."""
        node = on or self.manager
        path = os.pathsep.join([str(self.home / "bin"), str(Path(STACKD[0]).parent), PATH])
        variables = {"PATH": path, "LANG": "C.UTF-8", "STACKD_RESOLVE_IMAGE": "never"}
        shell = Shell(self.home, [*node.where, *self.with_own_names], variables)
        done = shell.run(Step("", (f"export STACKD_DATA_DIR={node.data}", command)), PATIENCE_SECONDS)
        print(f"{node.name}$ {command}\n{done.stdout}", end="", flush=True)
        return done

    def type(self, command, on=None, code=0):
        """Run a command line, check its exit code, and return its stdout and stderr."""
        done = self.attempt(command, on)
        assert done.returncode == code, f"{command}: exit code {done.returncode}\n{done.stdout}"
        return done.stdout

    def follow(self, block, *numbers, words=None, varying=(), **options):
        """Type a block's commands, or those with the given numbers. Check the output that it shows, and return all output."""
        outputs = []
        for command, sample in block.commands(*numbers):
            outputs.append(self.type(self.reworded(command, words), **options))
            assert shows(self.reworded(sample, words), outputs[-1], *varying), f"the page shows:\n{sample}\nnot:\n{outputs[-1]}"
        return "".join(outputs)

    def commit(self, folder="."):
        """Commit all files of a folder, which becomes a repository if it isn't one, and return the commit's ID."""
        return self.type(f"(cd {folder}; git init -q; git add -A; git commit -qm change; git rev-parse HEAD)").strip()

    def get(self, arguments, on=None):
        """Return the output of curl, whether or not its request succeeds."""
        return self.attempt(f"curl -sS --max-time 10 {arguments}", on).stdout.strip()

    def images(self, service):
        """Return the images of a service's running tasks, without their registry and digest."""
        return sorted(task.image.partition("@")[0].rpartition("/")[2] for task in self.manager.running_tasks(service))

    def until(self, probe, what):
        """Wait for a condition, with a pause between attempts, because most probes start programs."""
        return self.cluster.eventually(lambda: probe() or time.sleep(0.25), what, PATIENCE_SECONDS)

    def problem(self, kind):
        """Wait for a problem of a kind, and return it."""
        return self.until(lambda: next((one for one in self.manager.status().problems if one.kind == kind), None), kind)


@contextmanager
def reader_of(home, nodes=1, *, managers=1, docker=False, environment=None):
    """Provide the `Reader` of a new cluster, or of idle daemons if `managers` is 0.

    Daemons that are given an `environment` also see the reader's host names, from a mount namespace of their own.
    """
    with ExitStack() as stack:
        network = stack.enter_context(network_of_hosts(nodes))
        engines = [
            stack.enter_context(private_dockerd(namespace=host.namespace, hostname=f"node{host.number + 1}", firewall=True))
            for host in (network.hosts if docker else ())
        ]
        cluster = stack.enter_context(cluster_of(nodes, engines=engines, network=network, started=False))
        reader = Reader(cluster, home)
        for node in cluster.nodes if environment is not None else ():
            node.environment = environment
            node.program = (*reader.with_own_names, *node.program)
        cluster.start()
        if managers:
            cluster.form(managers)
        try:
            yield reader
        except AssertionError:
            print(cluster.report())
            raise
