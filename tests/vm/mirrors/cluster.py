"""Starts and stops the cluster of two guests and a third manager. Joining takes long, so its result is saved for later runs."""

from __future__ import annotations

import json
import shutil
import signal
import time
from concurrent.futures import ThreadPoolExecutor

from tests.vm.guest import create_network, eventually, output_of, remove_network
from tests.vm.mirrors.image import TrialImage
from tests.vm.mirrors.machines import Server, ThirdManager


def say(text):
    print(f"{time.strftime('%X')} {text}", flush=True)


class Cluster:
    def __init__(self, directory, executor):
        self.directory = directory
        self.executor = executor
        self.image = TrialImage(directory / "image")
        self.servers = [Server(number, self.image, directory) for number in (1, 2)]
        self.third = ThirdManager(self.image, directory)
        self.stackd = self.third.stackd
        self._saved = directory / f"saved-{executor}"

    @property
    def is_on(self):
        return any(server.is_on for server in self.servers)

    def json(self, *arguments):
        """Return the JSON output of a command, whatever its exit code."""
        output = self.stackd(*arguments, "-o", "json", check=False)
        assert output, f"stackd {' '.join(arguments)} has failed"
        return json.loads(output)

    def start(self, package):
        """Boot a cluster that runs the checkout's code, and has no stack."""
        self.stop()
        say("building the image")
        self.image.build_for(package, self.executor)
        shutil.rmtree(self.third.data, ignore_errors=True)
        has_joined = self._saved.exists()
        if has_joined:
            for path, saved in self._state_paths():
                _copy(saved, path)
        else:
            for server in self.servers:
                server.format_data_disk()
        say("booting")
        create_network()
        for node in (*self.servers, self.third):
            node.power_on()
        for server in self.servers:
            server.wait_for_boot()
        if not has_joined:
            self._join()
        self.wait_for_nodes()
        if not has_joined:
            self._save()

    def resume(self):
        """Go on with a cluster that an earlier run has left on. If the checkout's code has changed, restart the daemons."""
        for server in self.servers:
            server.power_on()
        if self.image.copy_code():
            say("updating the code")
            archive = self.image.pack_newer_code()
            for server in self.servers:
                server.wait_for_boot()
                server.run("tar -x -C /; sync", stdin=archive)
            self.third.stop_daemon()
            self.third.start_daemon()
            for server in self.servers:
                server.start_daemon()
            for server in self.servers:
                server.wait_for_daemon()
        self.wait_for_nodes()

    def stop(self):
        for server in self.servers:
            server.save_journal()
            server.destroy()
        self.third.power_off()
        remove_network()

    def list_nodes(self):
        nodes = self.json("node", "ls")
        assert "items" in nodes, nodes
        return {node["hostname"]: node for node in nodes["items"]}

    def wait_for_nodes(self, *nodes):
        """Wait until the given nodes, or else all three, are ready and in touch with the leader."""

        def check():
            found = self.list_nodes()
            for node in nodes or (*self.servers, self.third):
                assert found[node.name]["state"] == "ready", found[node.name]
                assert found[node.name]["manager_status"] in ("leader", "reachable"), found[node.name]

        eventually(check)

    def find_leader(self):
        (name,) = (name for name, node in eventually(self.list_nodes).items() if node["manager_status"] == "leader")
        return name

    def elect_guest(self):
        """Make a guest the leader. No fault hits the third manager, which would otherwise lead for ever."""
        if self.find_leader() != self.third.name:
            return
        self.third.stop_daemon()
        eventually(lambda: self.servers[0].stackd("node", "ls"))
        self.third.start_daemon()
        self.wait_for_nodes()

    def _join(self):
        say("joining")
        self.stackd("cluster", "init", "--advertise-addr", self.third.address)
        token = self.stackd("cluster", "join-token", "manager", "--quiet")

        def join(server):
            eventually(lambda: server.stackd("version", "--daemon"))
            server.stackd("cluster", "join", "--token", token, "--advertise-addr", server.address, self.third.address)

        with ThreadPoolExecutor() as threads:
            list(threads.map(join, self.servers))

    def _save(self):
        """Copy each node's state as a power cut would leave it."""
        draft = self._saved.with_suffix(".draft")
        shutil.rmtree(draft, ignore_errors=True)
        draft.mkdir()
        for server in self.servers:
            server.pause()
        self.third.signal_daemon(signal.SIGSTOP)
        for path, saved in self._state_paths():
            _copy(path, draft / saved.name)
        self.third.signal_daemon(signal.SIGCONT)
        for server in self.servers:
            server.thaw()
        draft.rename(self._saved)
        self.wait_for_nodes()

    def _state_paths(self):
        """Return where each node has its state, and where that is saved."""
        disks = [(server.data_disk, self._saved / server.name) for server in self.servers]
        return [*disks, (self.third.data, self._saved / self.third.name)]


def _copy(source, target):
    output_of("cp", "--archive", "--sparse=always", "--no-target-directory", source, target)
