"""A mirrored service on the cluster, the client that writes to it, and the checks that follow every fault."""

from __future__ import annotations

import contextlib
import time

from tests.vm.guest import PATIENCE_SECONDS, eventually
from tests.vm.mirrors.client import Client, Ledger, find_overlap
from tests.vm.mirrors.cluster import say
from tests.vm.mirrors.repository import STACK, Repository

SIZE_MIB = 128


class Trial:
    """`primary` and `second` are the guests as the last check has found them. `figures` is what a case has measured."""

    def __init__(self, cluster, workload):
        self.cluster = cluster
        self.workload = workload
        self.repository = Repository(cluster.directory / "git")
        self.ledger = Ledger(cluster.directory / "ledger.jsonl")
        self.client = Client(cluster.servers, workload, self.ledger)
        self.primary, self.second = cluster.servers
        self.figures = {}

    @contextlib.contextmanager
    def running(self, *, has_mirror):
        """Deploy the service, unless a kept cluster has it already, and write to it during the block."""
        is_new = STACK not in self.cluster.stackd("source", "ls")
        if is_new:
            self._create_repository(has_mirror)
        with self.repository.serving():
            if is_new:
                self._deploy(has_mirror)
            if has_mirror:
                self.wait_until_whole()
            eventually(self._create_tables)
            self.primary.run("sync")  # the image's initdb doesn't
            self.client.start()
            try:
                self.wait_for_commits(after=time.time(), on=self.primary)
                yield
            finally:
                self.client.stop()

    def release(self, message):
        self.repository.push(message)
        self.cluster.stackd("sync", STACK, "--wait", f"--timeout={PATIENCE_SECONDS:.0f}s")

    def wait_for_commits(self, *, after, count=3, on=None):
        """Wait for confirmed commits that were sent after a time, and return the first."""

        def check():
            commits = [commit for commit in self.ledger.sent_after(after) if on is None or commit.node == on.name]
            assert len(commits) >= count, f"only {len(commits)} commits on {on or 'any node'} in {time.time() - after:.0f} s"
            return commits[0]

        return eventually(check)

    def wait_until_whole(self):
        """Wait until both kernels have the copies in sync. The guarantees begin only once the leader has recorded that too."""

        def check():
            states = [mirror["state"] for mirror in self.cluster.json("status").get("mirrors", ())]
            assert states == ["whole"], f"stackd calls the mirror {states}"
            copies = {server: server.look() for server in self.cluster.servers}
            assert all(copy.is_in_sync for copy in copies.values()), f"stackd calls the mirror whole, but it is {copies}"
            assert sum(copy.is_primary for copy in copies.values()) == 1, copies
            self.second, self.primary = sorted(copies, key=lambda server: copies[server].is_primary)

        eventually(check)

    def check_data(self, server):
        """Check that a node's service has every confirmed commit, and that the nodes never both confirmed."""
        commits = list(self.ledger.commits)
        stored = self.workload.read_checked(server)
        missing = [commit for commit in commits if commit.number not in stored]
        assert not missing, f"{server} lacks {len(missing)} of {len(commits)} confirmed commits, first {missing[0]}"
        overlap = find_overlap(commits)
        assert overlap is None, f"both nodes have confirmed writes, as with {overlap}"

    def check_everything(self):
        """Wait for the cluster to repair itself, and check the data and both copies."""
        self.cluster.wait_for_nodes()
        self.wait_until_whole()
        self.wait_for_commits(after=time.time(), on=self.primary)
        self.check_data(self.primary)
        mount_point = self.primary.find_mount_point()
        self.primary.run(f"fsfreeze --freeze {mount_point}")
        try:
            digests = {server.hash_copy() for server in self.cluster.servers}
        finally:
            self.primary.run(f"fsfreeze --unfreeze {mount_point}")
        assert len(digests) == 1, "the mirror is whole, but the files of its copies differ"

    def _create_repository(self, has_mirror):
        service = self.workload.describe_service() | {
            "image": f"{self.workload.name}:trial",
            "restart": "unless-stopped",
            "volumes": list(self.workload.volumes),
        }
        volumes = {mount.partition(":")[0]: {} for mount in self.workload.volumes}
        self.repository.create({"services": {"db": service}, "volumes": volumes})
        self.repository.set_mirror(SIZE_MIB if has_mirror else 0)
        self.repository.push("Add the shop")

    def _deploy(self, has_mirror):
        say(f"deploying {self.workload.name}")
        stackd = self.cluster.stackd
        self.ledger.keep_only([])
        archive = self.cluster.directory / "image.tar"
        archive.write_bytes(self.workload.build_image())
        eventually(lambda: stackd("image", "push", "--file", archive))  # the guests may need longer than one push waits
        others = () if has_mirror else (self.second, self.cluster.third)  # a plain service could start anywhere
        for node in others:
            stackd("node", "update", "--availability", "pause", node.name)
        stackd("source", "add", STACK, *self.repository.source_options)
        stackd("sync", STACK, "--wait", f"--timeout={2 * PATIENCE_SECONDS:.0f}s")
        for node in others:
            stackd("node", "update", "--availability", "active", node.name)

    def _create_tables(self):
        try:
            self.workload.create_tables(self.primary)
        except OSError as error:
            raise AssertionError(f"the service doesn't answer on {self.primary}") from error
