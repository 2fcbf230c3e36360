"""Ten small applications from ten repositories on one server with Docker, beside Compose.

idle_cpu_local, idle_cpu_https   the daemon with its children, with repositories on the server or behind HTTPS and a token
idle_cpu_server_*                the same for all processes, Docker's included
power_cut                        from the boot after a power cut until all applications answer
power_cut_cpu                    the CPU time of all processes until then, and `power_cut_daemon_cpu` the daemon's part

The servers are idle at the same time, and boot in turns.
"""

from __future__ import annotations

import argparse
import contextlib
import http.client
import json
import shutil
import socket
import ssl
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager
from pathlib import Path

from benchmarks.scale.idle_memory import memory_megabytes
from benchmarks.suites.against import PROJECT, compile_sources, export, has_ready_key
from benchmarks.support.figures import ratio
from benchmarks.support.rebooting_server import Boot, booted, cpu_seconds
from benchmarks.support.samples import Samples
from tests.support.hosts.build_client import build_client
from tests.support.hosts.dockerd import wait_until
from tests.support.hosts.namespaces import PATH
from tests.support.pki.certificates import Authority
from tests.support.servers.git import HTTPS_PORT, https_server

APPLICATIONS = {f"app{number}": 8000 + number for number in range(10)}
"""Each application's name, and the port that Compose publishes."""

DOCKERFILE = 'FROM scratch\nCOPY busybox index.html /\nCMD ["/busybox", "httpd", "-f", "-p", "8000"]\n'
TOKEN = "swordfish"
TIMEOUT_SECONDS = 180
SETTLE_SECONDS = 12
"""Time in which a started task becomes stable, so that the next measurement begins on a server at rest."""

PARTS = ("idle-local", "power-cut", "idle-https")


class Server:
    """A server on which Compose runs the applications."""

    def __init__(self, name: str, directory: Path) -> None:
        self.samples = Samples(name, 1, PARTS)
        self.repositories = directory / name / "repositories"
        self.home = directory / name
        self.home.mkdir()
        self.environment = build_client(self.home) | {"DOCKER_HOST": f"unix://{self.home}/docker.sock"}

    def booted(self) -> AbstractContextManager[Boot]:
        return booted(self.home, self.environment, ["true"])

    def deploy(self, boot: Boot) -> None:
        wait_until((self.home / "docker.sock").exists, TIMEOUT_SECONDS, "Docker did not start")
        for name in APPLICATIONS:
            create_repository(self.repositories / name, declares_request=False)
            self.run("docker", "build", "--tag", f"{name}-web", self.repositories / name)
            self.run("docker-compose", "--project-directory", self.repositories / name, "up", "--detach", "--no-build")

    def connect(self, boot: Boot, application: str) -> socket.socket:
        return socket.create_connection((boot.host.address, APPLICATIONS[application]), timeout=2)

    def wait_until_served(self, boot: Boot) -> None:
        deadline = time.monotonic() + TIMEOUT_SECONDS
        for name in APPLICATIONS:
            while not self._answers(boot, name):
                if time.monotonic() > deadline:
                    raise TimeoutError(f"{name} does not answer: {(self.home / 'boot.log').read_text()[-2000:]}")
                time.sleep(0.1)

    def _answers(self, boot: Boot, name: str) -> bool:
        link = http.client.HTTPConnection(f"{name}.localhost")
        with contextlib.closing(link), contextlib.suppress(OSError, http.client.HTTPException):
            link.sock = boot.host.call(lambda: self.connect(boot, name))
            link.request("GET", "/")
            return link.getresponse().read() == name.encode()
        return False

    def run(self, *command: str | Path, text: str = "") -> None:
        done = subprocess.run(
            command,
            cwd=self.home,
            env=self.environment,
            input=text,
            capture_output=True,
            text=True,
            timeout=TIMEOUT_SECONDS,
            check=False,
        )
        if done.returncode:
            raise RuntimeError(f"{command} exited with {done.returncode}: {done.stdout}{done.stderr}")


class StackdServer(Server):
    """A server on which the stackd in `tree` builds the applications, and serves them over HTTPS."""

    program: tuple[str, ...] = (str(Path(sys.executable).with_name("stackd")),)

    def __init__(self, name: str, directory: Path, tree: Path) -> None:
        super().__init__(name, directory)
        self._tree = tree
        self._authority = Authority(self.home)
        # As with a public git host, the CA is one of many, which git has to load.
        trusted = self.home / "trusted.pem"
        trusted.write_text(Path(ssl.get_default_verify_paths().cafile).read_text() + self._authority.certificate.read_text())
        self.environment |= {"PYTHONPATH": str(tree), "STACKD_DATA_DIR": str(self.home / "data"), "SSL_CERT_FILE": str(trusted)}

    def booted(self) -> AbstractContextManager[Boot]:
        return booted(self.home, self.environment, [*self.program, "daemon"])

    def deploy(self, boot: Boot) -> None:
        wait_until((self.home / "data/stackd.sock").exists, TIMEOUT_SECONDS, "the daemon did not start")
        self.run(*self.program, "cluster", "init", "--advertise-addr", boot.host.address)
        self.run(*self.program, "node", "update", "--entry", "on", "self")
        for name in APPLICATIONS:
            create_repository(self.repositories / name, declares_request=has_ready_key(self._tree))
            self.run(*self.program, "source", "add", name, "--git", self.repositories / name, "--builder", "self")

    def connect(self, boot: Boot, application: str) -> socket.socket:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
        connection = socket.create_connection((boot.host.address, 443), timeout=2)
        return context.wrap_socket(connection, server_hostname=f"{application}.localhost")

    @contextlib.contextmanager
    def polling_over_https(self, boot: Boot) -> Iterator[None]:
        """Move the sources to a git host that runs during the block."""
        forge = boot.neighbor
        with https_server(forge.enter, self.repositories, self._authority.issue("forge", address=forge.address), TOKEN):
            for name in APPLICATIONS:
                url = f"https://deploy@{forge.address}:{HTTPS_PORT}/{name}"
                self.run(*self.program, "source", "update", name, "--git", url, "--token-file", "-", text=TOKEN)
            self.run(*self.program, "sync")
            yield


def create_repository(folder: Path, *, declares_request: bool) -> None:
    """Commit an application with the settings that `stackd launch` writes."""
    port = f"{APPLICATIONS[folder.name]}:8000"
    extension = {"route": f"{folder.name}.localhost:8000"}
    if declares_request:
        extension["ready"] = "/"
    files = {
        "compose.yaml": {"services": {"web": {"build": ".", "restart": "unless-stopped"}}},
        "compose.override.yaml": {"services": {"web": {"ports": [port]}}},
        "compose.stackd.yaml": {"services": {"web": {"x-stackd": extension}}},
        ".stackd.yaml": {
            "dialect": "compose",
            "build": True,
            "exclude": ["*.override.y*ml"],
            "stacks": {folder.name: {"files": ["compose.yaml", "compose.stackd.yaml"]}},
        },
    }
    folder.mkdir(parents=True)
    for name, document in files.items():
        (folder / name).write_text(json.dumps(document))
    (folder / "Dockerfile").write_text(DOCKERFILE)
    (folder / "index.html").write_text(folder.name)
    shutil.copy("/bin/busybox", folder)
    git = ["git", "-C", str(folder), "-c", "user.name=ops", "-c", "user.email=ops@example.org"]
    for arguments in (["init", "--quiet", "--initial-branch=main"], ["add", "."], ["commit", "--quiet", "--message=First"]):
        subprocess.run([*git, *arguments], env={"PATH": PATH}, check=True)


@contextlib.contextmanager
def _all_booted(servers: Sequence[Server]) -> Iterator[dict[Server, Boot]]:
    with contextlib.ExitStack() as stack:
        yield {server: stack.enter_context(server.booted()) for server in servers}


def _settle(boots: Mapping[Server, Boot]) -> None:
    for server, boot in boots.items():
        server.wait_until_served(boot)
    time.sleep(SETTLE_SECONDS)


def _measure_idle(boots: Mapping[Server, Boot], kind: str, seconds: float) -> None:
    time.sleep(SETTLE_SECONDS)
    daemons = {server: boot.daemon for server, boot in boots.items() if isinstance(server, StackdServer)}
    processes = [(server, f"idle_cpu_{kind}", pid) for server, pid in daemons.items()]
    processes += [(server, f"idle_cpu_server_{kind}", boot.init) for server, boot in boots.items()]
    before = {pid: cpu_seconds(pid) for _, _, pid in processes}
    time.sleep(seconds)
    for server, name, pid in processes:
        server.samples.add(name, 100 * (cpu_seconds(pid) - before[pid]) / seconds, "%")
    for server, pid in daemons.items():
        server.samples.add(f"memory_{kind}", memory_megabytes(pid)["Rss"], "MiB")


def _measure_idle_over_https(servers: Sequence[StackdServer], seconds: float) -> None:
    with _all_booted(servers) as boots, contextlib.ExitStack() as forges:
        for server in servers:
            server.wait_until_served(boots[server])
            forges.enter_context(server.polling_over_https(boots[server]))
        _measure_idle(boots, "https", seconds)


def _measure_boot(server: Server) -> None:
    with server.booted() as boot:
        server.wait_until_served(boot)
        server.samples.add("power_cut", time.monotonic() - boot.began, "s")
        server.samples.add("power_cut_cpu", cpu_seconds(boot.init), "s")
        if isinstance(server, StackdServer):
            server.samples.add("power_cut_daemon_cpu", cpu_seconds(boot.daemon), "s")
            time.sleep(SETTLE_SECONDS)


def _measure(servers: Sequence[Server], options: argparse.Namespace) -> None:
    with ThreadPoolExecutor() as pool, _all_booted(servers) as boots:
        list(pool.map(lambda server: server.deploy(boots[server]), servers))
        _settle(boots)
        if "idle-local" in options.parts:
            _measure_idle(boots, "local", options.idle_seconds)
    if "power-cut" in options.parts:
        for _ in range(options.rounds):
            for server in servers:
                _measure_boot(server)
    if "idle-https" in options.parts:
        _measure_idle_over_https([server for server in servers if isinstance(server, StackdServer)], options.idle_seconds)


def _print_figures(ours: Samples, *others: Samples) -> None:
    for samples in (ours, *others):
        samples.print_results()
    for other in others:
        for name in ours.values:
            if name in other.values and other.result(name):
                ratio(f"{name}_over_{other.system}", ours.result(name), other.result(name))


def main(arguments: Sequence[str] = ()) -> int:
    parser = argparse.ArgumentParser(prog="small-server", description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--parts", nargs="+", choices=PARTS, default=PARTS)
    parser.add_argument("--rounds", type=int, default=3, help="power cuts for each median (default: %(default)s)")
    parser.add_argument(
        "--idle-seconds", type=int, default=60, help="a multiple of the 30 s between polls (default: %(default)s)"
    )
    parser.add_argument("--base", metavar="COMMIT", help="also measure this commit's stackd")
    options = parser.parse_args(arguments)
    compile_sources(PROJECT)
    with tempfile.TemporaryDirectory(prefix="stackd-bench-") as temporary:
        directory = Path(temporary)
        servers = [StackdServer("stackd", directory, PROJECT), Server("compose", directory)]
        if options.base:
            tree = directory / "tree"
            tree.mkdir()
            export(options.base, tree)
            servers.append(StackdServer("base", directory, tree))
        try:
            _measure(servers, options)
        finally:
            _print_figures(*(server.samples for server in servers))
    return 0
