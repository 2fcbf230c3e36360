"""Servers with a real daemon and a real sshd, whose `reboot` ends and starts both. Each is a network namespace.

A login can't reboot the machine that runs the tests: it has its own processes and /run, and lacks the capability.
"""

import os
import shlex
import signal
import subprocess
import threading
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path

from tests.support.builders.sources import write
from tests.support.hosts.cluster import cluster_of
from tests.support.hosts.node import STACKD
from tests.support.servers.git import SSH_PORT, configure_sshd

SECONDS = 400
_PATH = f"{Path(STACKD[0]).parent}:/usr/bin:/bin"
_OWN_BOOT_ID = 'mount --bind "$0/boot_id" /proc/sys/kernel/random/boot_id'
_ISOLATED = ("unshare", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc")
_SSHD = f"""
{_OWN_BOOT_ID}
mount -t tmpfs -o mode=755 tmpfs /run
mount --bind "$0/log" /var/log
mkdir /run/sshd
hostname "$1"
exec setpriv --bounding-set=-sys_boot /usr/sbin/sshd -D -f "$0/sshd_config"
"""


class Server:
    """A node's host. `while_down` is called between each shutdown and the next boot.

    Its `apt-get` does nothing, and fails while the file `obstacle` exists.
    """

    def __init__(self, node, network, folder):
        self.node = node
        self.folder = folder
        self.login = f"root@{node.host_of.address}"
        self.while_down = lambda: None
        self._network = network
        self._sshd = None
        variables = shlex.join((f"PATH={folder}/bin:{_PATH}", f"HOME={folder}", f"STACKD_DATA_DIR={node.data}"))
        files = {
            "bin/reboot": f"#!/bin/sh\ntouch {folder}/reboot\n",
            "bin/apt-get": f"#!/bin/sh\ntest ! -e {folder}/obstacle\n",
            "login": f'exec env {variables} sh -c "$SSH_ORIGINAL_COMMAND"\n',
        }
        write(folder, files)
        for program in (folder / "bin").iterdir():
            program.chmod(0o755)
        (folder / "log").mkdir()
        configure_sshd(folder)
        key = folder / "deploy.pub"
        key.write_text(f'command="sh {folder}/login" {key.read_text()}')
        script = f'{_OWN_BOOT_ID} && exec "$@"'
        self._daemon = ("unshare", "--mount", "--propagation", "slave", "sh", "-c", script, str(folder), *STACKD)

    def boot(self):
        (self.folder / "boot_id").write_text(f"{uuid.uuid4()}\n")
        self._network.reconnect(self.node.host_of)
        command = [*self.node.where, *_ISOLATED, "--uts", "sh", "-ec", _SSHD, self.folder, self.node.name]
        self._sshd = subprocess.Popen(command, stdin=subprocess.DEVNULL)
        self.node.program = self._daemon
        try:
            self.node.start_soon()
        finally:
            self.node.program = STACKD

    def wait_booted(self):
        self.node.eventually(lambda: self.node.is_running, "the daemon is started")
        self.node.wait_started()
        self.node.eventually(lambda: f":{SSH_PORT} " in self.node.host_of.run("ss", "-Hltn"), "sshd listens")

    def shut_down(self):
        """Stop the tasks as the shutdown unit does. The network goes first, so that no client hears of the end of sshd."""
        self.node.cli("service-unit", "stop-tasks", "--data-dir", self.node.data)
        self.node.stop()
        self._network.disconnect(self.node.host_of)
        self.stop_sshd()
        self.node.clear()

    def stop_sshd(self):
        if self._sshd is not None:
            self._sshd.kill()
            self._sshd.wait()


class Site:
    """Servers in one cluster, and an admin's laptop. `reboots` has the names of the servers in the order of their reboots."""

    def __init__(self, home, cluster):
        self.home = home
        self.cluster = cluster
        self._laptop = cluster.nodes.pop()
        self.servers = [Server(node, cluster.network, home / node.host_of.address) for node in cluster.nodes]
        self.logins = " ".join(server.login for server in self.servers)
        self.reboots = []
        self.environment = {"HOME": str(home), "LANG": "C.UTF-8", "PATH": f"{home}/bin:{_PATH}"}
        files = {
            "bin/ssh": f'#!/bin/sh\nexec /usr/bin/ssh -F {home}/ssh_config "$@"\n',
            "ssh_config": f"Port {SSH_PORT}\nIdentityFile {home}/%h/deploy\nUserKnownHostsFile {home}/%h/known_hosts\n",
        }
        write(home, files)
        (home / "bin/ssh").chmod(0o755)

    def start(self, command, **options):
        """Start a command on the laptop, in its own process group."""
        streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT} | options
        words = [*self._laptop.where, "sh", "-c", command]
        return subprocess.Popen(words, cwd=self.home, env=self.environment, text=True, start_new_session=True, **streams)

    def run(self, command, code=0, on=None):
        """Run a command on the laptop, and return its output. `on` has what to do with its process once it prints a text."""
        left = dict(on or {})
        output = ""
        print(f"$ {command}")
        with self.start(f"exec {command}") as process:
            overdue = threading.Timer(SECONDS, process.kill)
            overdue.start()
            try:
                for line in process.stdout:
                    print(time.strftime("%X"), line, end="", flush=True)
                    output += line
                    for text in [text for text in left if text in line]:
                        left.pop(text)(process)
                process.wait()
            finally:
                overdue.cancel()
                process.kill()
        assert code in (None, process.returncode), output
        assert not left, output
        return " ".join(output.split())

    def serve_reboots(self, ended):
        while not ended.wait(0.1):
            for server in self.servers:
                if (server.folder / "reboot").exists():
                    (server.folder / "reboot").unlink()
                    self.reboots.append(server.node.name)
                    server.shut_down()
                    server.while_down()
                    server.boot()


def interrupt(process):
    """Press Ctrl-C."""
    os.killpg(process.pid, signal.SIGINT)


@contextmanager
def rebooting_site(home, count, managers):
    """Provide a formed cluster. The laptop's context reaches it through ssh to the first server, as after `cluster init`."""
    with ExitStack() as exits:
        site = Site(home, exits.enter_context(cluster_of(count + 1, started=False)))
        for server in site.servers:
            exits.callback(server.stop_sshd)
            server.boot()
        for server in site.servers:
            server.wait_booted()
        site.cluster.form(managers)
        first = site.servers[0]
        assert first.node.cli("user", "add", "ann", "--role", "admin", "--out", home / "ann").code == 0
        site.run(f"stackd context add site ann --ssh {first.login}")
        site.environment["STACKD_CONTEXT"] = "site"
        ended = threading.Event()
        exits.callback(exits.enter_context(ThreadPoolExecutor()).submit(site.serve_reboots, ended).result)
        exits.callback(ended.set)
        yield site
