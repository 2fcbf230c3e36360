"""Helpers that `test_rebuild.py` shares with other tests."""

from __future__ import annotations

import copy
import re
import shlex
import subprocess
import threading
from contextlib import contextmanager

import pytest

from stackd.api.control.registries import LOG_IN, LoginRequest
from stackd.images.logins import RegistryLogin
from stackd.spec.cluster_file.keys import CLUSTER_FILE
from tests.manual.pages import Page
from tests.support.builders.sources import Repository
from tests.support.hosts.cluster import cluster_of
from tests.support.servers import docker_registry

needs_shop = pytest.mark.needs("haproxy", "restic", "postgres", "applications", "registry")
PAGE = Page("operations/recovery.md")
SECONDS = 400.0
BACKED_UP = "version 1: 5 orders, 5 shipped"


class Site:
    """All that outlives the hosts: the repository, the key and the backups in `home`, and the network with the registry."""

    def __init__(self, home, network):
        self.home, self.network, self.cluster, self.registry = home, network, None, ""
        self.repository, self.key = Repository(home / "ops"), home / "recovery.txt"

    def arguments(self, block, number=0):
        """Return the arguments of a command of the page, with this site's paths. Tests choose the node themselves."""
        path = self.repository.path
        words = {"https://git.example.org/you/shop.git": path, "cluster/": path / "cluster", "shop-recovery.txt": self.key}
        return [words.get(word, word) for word in block.command(number).removesuffix(" --node node1").split()[1:]]

    @contextmanager
    def new_hosts(self, number, program=None):
        """Provide hosts with names and addresses that were never used, and destroy them with their disks."""
        part = copy.copy(self.network)
        part.hosts = [self.network.add_host(len(self.network.hosts)) for _ in range(number)]
        with cluster_of(number, network=part, started=False) as self.cluster:
            for node in self.cluster.nodes:
                node.environment = {"STACKD_RESOLVE_IMAGE": "changed"} if self.registry else {}
                node.program = program or node.program
            self.cluster.start()
            yield self.cluster

    def run(self, *arguments, code=0, on=0):
        done = self.cluster[on].cli(*arguments, seconds=SECONDS)
        print(f"$ stackd {' '.join(map(str, arguments))}\n{done.err}{done.out}")
        assert done.code == code, self.cluster.report()
        return done

    def export(self):
        """Export the cluster into the repository, and return its file without the node IDs."""
        self.run(*self.arguments(PAGE["Prepare", 1]), "--force")
        return re.sub(r" +id: \w+\n", "", (self.repository.path / "cluster" / CLUSTER_FILE).read_text())

    def commit_export(self):
        text = self.export()
        self.repository.commit({}, "export the cluster")
        if "\n  cluster:" not in text:
            self.run(*self.arguments(PAGE["Prepare", 2]))
        self.run("sync", "cluster")
        self.run("plan", "--source", "cluster", "--exit-code")
        self.run(*self.arguments(PAGE["Prepare", 2], 1))

    def gaps(self):
        return {f"{one['kind']} {one['subject']}" for one in self.run("plan", "--rebuild", "-o", "json").json()["gaps"]}

    def rebuild(self, *options, code=0):
        return self.run(*self.arguments(PAGE["Rebuild"]), "--advertise-addr", self.cluster[0].address, *options, code=code)

    def join_others(self, output):
        """Run the join commands that a rebuild has printed."""
        commands = re.findall(r"^ +stackd (cluster join --token .*)", output, re.MULTILINE)
        assert len(commands) == len(self.cluster.nodes) - 1
        for number, command in enumerate(commands, 1):
            self.run(*command.split(), "--advertise-addr", self.cluster[number].address, on=number)

    def add_target(self):
        (self.home / "credentials").write_text("RESTIC_PASSWORD=swordfish\n")
        self.run("backup", "target", "add", "nas", self.home / "nas", "--credentials", self.home / "credentials")

    def log_in(self):
        user, password = docker_registry.USER.split(":")
        login = RegistryLogin(
            registry=self.registry, user=user, password=password, authority=(self.home / "ca.crt").read_text()
        )
        with self.cluster[0].client() as client:
            client.call(LOG_IN, LoginRequest(login=login))

    def run_printed(self, output, start):
        """Run the first command in `output` that begins with the words `start`."""
        return self.run(*shlex.split(re.search(f"`stackd ({start}.*?)`", output)[1]))

    def request(self, method="GET"):
        target = ("--resolve", f"shop.test:443:{self.cluster[0].host_of.address}", "https://shop.test/")
        curl = ["curl", "-skf", "--noproxy", "*", "--max-time", "20", "-X", method, *target]
        return subprocess.run([*self.network.hosts[0].enter, *curl], capture_output=True, text=True, check=False).stdout.strip()

    def until_page(self, text):
        self.cluster.eventually(lambda: self.request() == text, f"the shop says {text}", SECONDS)

    @contextmanager
    def serving_only_the_backup(self):
        pages, done = set(), threading.Event()

        def watch():
            while not done.wait(0.2):
                pages.add(self.request())

        (thread := threading.Thread(target=watch)).start()
        try:
            yield
        finally:
            done.set()
            thread.join()
        assert pages | {self.request(), ""} == {"", BACKED_UP}
