"""A laptop with a private Gitea, and servers with Docker that it reaches through a real sshd. Each is a network namespace."""

import os
import pty
import select
import shlex
import subprocess
from contextlib import ExitStack, contextmanager
from pathlib import Path

from tests.support.builders.sources import write
from tests.support.hosts.build_client import build_client
from tests.support.hosts.cluster import cluster_of
from tests.support.hosts.dockerd import PATH, private_dockerd
from tests.support.hosts.namespaces import network_of_hosts
from tests.support.hosts.node import STACKD
from tests.support.hosts.rented import ARE_SERVERS_RENTED, rented_server
from tests.support.images.rootfs import busybox_archive
from tests.support.servers.git import SSH_PORT, ssh_server
from tests.support.servers.gitea import gitea_server

SECONDS = 400


class Laptop:
    def __init__(self, home, cluster, hosts, exits):
        self.home = home
        self.cluster = cluster
        self.addresses = [host.address for host in hosts]
        self.where = cluster[len(hosts) - 1].where
        names = {"shop.test": hosts[0].address}
        self.gitea = exits.enter_context(gitea_server(self.where, f"https://{hosts[-1].address}:3000", names))
        self.folder = home
        self.environment = {
            "HOME": str(home),
            "LANG": "C.UTF-8",
            "PATH": f"{home}/bin:{Path(STACKD[0]).parent}:{PATH}",
            "GIT_SSL_CAINFO": str(self.gitea.certificate),
        }
        files = {
            ".gitconfig": "[user]\nname = test\nemail = test@example.org\n[credential]\nhelper = store\n",
            ".git-credentials": self.gitea.address.replace("//", f"//example:{self.gitea.token}@") + "\n",
            "token": self.gitea.token,
            "bin/ssh": f'#!/bin/sh\nexec /usr/bin/ssh -F {home}/ssh_config "$@"\n',
            "ssh_config": f"Port {SSH_PORT}\nIdentityFile {home}/%h/deploy\nUserKnownHostsFile {home}/%h/known_hosts\n",
        }
        write(home, files)
        (home / "bin/ssh").chmod(0o755)

    def create_repository(self, name, files):
        """Push a new private repository, and make its checkout the working directory."""
        self.gitea.api("user/repos", {"name": name, "private": True, "default_branch": "main"})
        self.folder = self.home / name
        write(self.folder, files)
        self.run("git init -q -b main && git add . && git commit -qm first")
        self.run(f"git remote add origin {self.gitea.address}/example/{name}.git && git push -qu origin main")

    def launch_command(self, server=0):
        return f"stackd launch --server root@{self.addresses[server]} --ca {self.gitea.certificate}"

    def start(self, command, **streams):
        return subprocess.Popen([*self.where, "sh", "-c", command], cwd=self.folder, env=self.environment, **streams)

    def run(self, command, code=0):
        with self.start(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT) as process:
            try:
                output = process.communicate(timeout=SECONDS)[0].decode()
            finally:
                process.kill()
        print(f"$ {command}\n{output}")
        assert code in (None, process.returncode), output
        return output

    def converse(self, command, dialogue):
        """Run a command on a terminal, and type each reply after its prompt. Return the exit code and the screen."""
        ours, theirs = pty.openpty()
        left = list(dialogue)
        screen = ""
        seen = 0
        with self.start(f"exec setsid --ctty --wait {command}", stdin=theirs, stdout=theirs, stderr=theirs) as process:
            os.close(theirs)
            try:
                while select.select([ours], [], [], SECONDS)[0]:
                    text = os.read(ours, 65536).decode(errors="replace")
                    print(text, end="", flush=True)
                    screen += text
                    if left and left[0][0] in screen[seen:]:
                        seen = len(screen)
                        reply = left.pop(0)[1]
                        if callable(reply):
                            reply = reply(screen)
                        os.write(ours, reply.encode())
            except OSError:  # the command has closed the terminal
                process.wait(SECONDS)
            finally:
                os.close(ours)
                process.kill()
        assert not left, screen
        return process.returncode, screen

    def curl(self, host, path="", server=0):
        return f"curl -sSfk -m 30 --resolve {host}:443:{self.addresses[server]} https://{host}/{path}"


@contextmanager
def laptop_with_servers(home, count, program=STACKD, *, is_rented=ARE_SERVERS_RENTED):
    """Provide a laptop, and `count` servers whose daemons run but have no cluster. Each has `base:1` and `store:1`."""
    with ExitStack() as exits:
        network = exits.enter_context(network_of_hosts(count + 1))
        servers = network.hosts[:count]
        engines = []
        for number, host in enumerate(servers, 1):
            host.run("ip", "route", "replace", "default", "via", network.hosts[-1].address)
            engine = exits.enter_context(private_dockerd(namespace=host.namespace, hostname=f"node{number}", firewall=True))
            if is_rented:
                site = "shop.test" if number == 1 else f"node{number}.test"
                engine.stop()
                engine.wrapper = exits.enter_context(rented_server(host, home / f"rented{number}", f"node{number}", site))
                engine.start()
            engine.import_image("base:1", busybox_archive())
            engine.docker("tag", "base:1", "store:1")
            engines.append(engine)
        cluster = exits.enter_context(cluster_of(count + 1, engines=engines, network=network, started=False))
        for number, host in enumerate(servers):
            cluster[number].program = (*engines[number].wrapper, *program) if is_rented else program
            _start_server(cluster[number], home / host.address, exits)
        yield Laptop(home, cluster, network.hosts, exits)


def _start_server(node, folder, exits):
    folder.mkdir()
    node.environment = build_client(folder)
    node.start()
    exits.enter_context(ssh_server((*node.where, *node.engine.wrapper), folder))
    (folder / "known_hosts").write_text(f"[{folder.name}]:{SSH_PORT} {(folder / 'host.pub').read_text()}")
    path = f"{Path(STACKD[0]).parent}:{node.environment['PATH']}"
    variables = shlex.join((f"PATH={path}", f"HOME={folder}", f"STACKD_DATA_DIR={node.data}", f"DOCKER_HOST={node.engine.url}"))
    plugins = shlex.quote(f"DOCKER_CONFIG={node.environment['DOCKER_CONFIG']}")  # a server has buildx where every user finds it
    (folder / "login").write_text(f'exec env {variables} {plugins} sh -c "$SSH_ORIGINAL_COMMAND"\n')
    key = folder / "deploy.pub"
    key.write_text(f'command="sh {folder}/login" {key.read_text()}')
