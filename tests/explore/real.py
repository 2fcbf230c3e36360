"""The real world: daemons in network namespaces, a git repository, and shell programs that are observed in /proc."""

import asyncio
import json
import math
import os
import signal
import time
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import msgspec

from stackd.api.control.dashboard import WATCH_DASHBOARD
from stackd.api.control.service import HISTORY, SERVICES, HistoryRequest, ListRequest
from stackd.api.rpc.method import Empty
from tests.explore.shapes import Build
from tests.explore.world import HEALTHY_SECONDS, KILLED, MIGRATION_SECONDS, NODES, UNHEALTHY_SECONDS, Command, Process
from tests.support.builders.sources import Repository
from tests.support.hosts.cluster import cluster_of
from tests.support.hosts.node import STACKD

_UNKNOWN_EXIT_CODE = -1
_HEALTHY = "dev/shm/healthy"
_MISSING_MOUNT = {"type": "bind", "source": "/nonexistent/image", "target": "/mnt", "read_only": True}
"""These tasks run without images. A node rejects this mount at the same step as an image that it can't pull."""

DATA_MOUNT = "data:/dev/shm/data"
"""The `data_mount` of a shape with a volume. Only a task's own /dev/shm takes a mount point without a change to the host."""

_DATABASE = "/dev/shm/data/rows.db"
"""A variable names this file, so that stackd takes the volume for a database's."""

_WRITE = f"test -d /dev/shm/data && date >> {_DATABASE}"


def _without_images(text):
    """Return a stack file whose tasks may run on the host's filesystem."""
    stack = json.loads(text)
    stack.setdefault("x-stackd", {})["executor"] = "auto"
    return json.dumps(stack)


@contextmanager
def real_world(directory, nodes=NODES, *, daemon=STACKD, command_line=STACKD):
    """Provide a cluster. `daemon` and `command_line` are programs, which may be those of different releases."""
    with cluster_of(len(nodes), started=False) as cluster, ExitStack() as commands:
        for node in cluster.nodes:
            node.program = daemon
        cluster.start()
        cluster.form(managers=1)
        cluster[0].program = command_line
        yield RealWorld(cluster, directory, commands)


class RealWorld:
    """Implements `World`, without deployment windows, requests to routes and a git host."""

    def __init__(self, cluster, directory, commands):
        self.crash_seconds = 1
        self._killed = set()
        self.repository = str(directory)
        self._cluster, self._manager, self._commands = cluster, cluster[0], commands
        self._began = time.monotonic()
        self._processes, self._pids, self._followers = {}, {}, []
        self._git = Repository(directory)
        self._must("cluster", "update", "--allow-add", "host")
        self._must("node", "update", "--label-add", "disk=true", self._manager.name)

    def _must(self, *arguments):
        result = self._manager.cli(*arguments)
        assert result.code == 0, result

    def now(self):
        return time.monotonic() - self._began

    def program(self, role, build):
        page = "" if build.kind == "wrong" else "/dev/shm/page"
        address = f"127.0.0.1:{build.port}" if build.kind == "unreachable" else build.port
        serves = f"sleep {HEALTHY_SECONDS}; touch /{_HEALTHY} {page}; exec busybox httpd -f -p {address} -h /dev/shm"
        jobs = {
            "migrate": f"sleep {MIGRATION_SECONDS}; exit {int(build.kind == 'bad-migration')}",
            "smoke": f"sleep 1; busybox wget -qO- http://web:{build.port}/page",
            "cron": "sleep 1",
        }
        serves = f"{_WRITE}; {serves}"
        crashes = f"sleep {self.crash_seconds}; exit 1"
        faults = {"crash": f"{_WRITE}; {crashes}", "early-crash": crashes, "sick": "exec sleep 9999"}
        script = jobs.get(role) or faults.get(build.kind, serves)
        check = {"test": f"test -e /{_HEALTHY}", "start_period": f"{UNHEALTHY_SECONDS}s", "start_interval": "1s", "retries": 1}
        return ({} if role in jobs else {"healthcheck": check}) | {
            "image": "sample",
            "volumes": [_MISSING_MOUNT] if build.kind == "unpullable" else [],
            "command": ["sh", "-c", script],
            "init": True,
            "environment": {
                "EXPLORED": f"{self.repository} {build} " + "{{.Task.Name}} {{.Node.Hostname}}",
                "DATABASE": _DATABASE,
            },
        }

    def push(self, files):
        stacks = {path: _without_images(text) for path, text in files.items() if path.endswith("/stack.yaml")}
        return self._git.commit(files | stacks)

    async def start(self, *arguments):
        command, process = Command(arguments), self._commands.enter_context(self._manager.cli_in_background(*arguments))

        async def follow():
            os.set_blocking(process.stderr.fileno(), False)
            while command.exit_code is None:
                await asyncio.sleep(0.1)
                command.exit_code = process.poll()
                command.output += (process.stderr.buffer.read() or b"").decode()
            self.processes()  # what serves by now must not seem to have come later
            command.ended_at = self.now()

        self._followers.append(asyncio.create_task(follow()))
        while command.exit_code is None and " up to date, " not in command.output:
            await asyncio.sleep(0.1)
        return command

    def _call(self, method, request):
        with self._manager.client() as client:
            return client.call(method, request)

    async def call(self, method, request):
        return self._call(method, request)

    async def dashboard(self):
        with self._manager.client() as client:
            return msgspec.json.decode(next(iter(client.stream(WATCH_DASHBOARD, Empty()))).news)

    def commit_statuses(self):
        return {}

    def is_deploying(self):
        rollouts = (one.rollout for one in self._call(SERVICES, ListRequest()).items if one.rollout)
        return any(one.state in ("updating", "rollback_started") for one in rollouts) or any(
            one.result == "rolling" for one in self._call(HISTORY, HistoryRequest()).items
        )

    def replicas_of(self, service):
        return next(one.replicas for one in self._call(SERVICES, ListRequest()).items if one.name == service)

    def processes(self):
        self._pids, marker = {}, f"EXPLORED={self.repository} ".encode()
        for pid in filter(str.isdigit, os.listdir("/proc")):
            with suppress(OSError):  # the process has ended
                if found := Path(f"/proc/{pid}/environ").read_bytes().partition(marker)[2]:
                    self._observe(int(pid), *found.partition(b"\0")[0].decode().split())
        for task in self._processes.keys() - self._pids.keys():
            process = self._processes[task]
            process.exit_code = KILLED if task in self._killed else _UNKNOWN_EXIT_CODE
            process.ended_at = min(process.ended_at, self.now())
        return list(self._processes.values())

    def _observe(self, pid, build, task, hostname):
        stack, role = task.partition(".")[0].split("_")
        node = self._cluster.nodes.index(self._cluster.named(hostname))
        process = self._processes.setdefault(task, Process(stack, role, Build.parse(build), node, math.inf))
        process.slot = task.rpartition(".")[0]
        process.exit_code = None
        process.ended_at = math.inf
        self._pids.setdefault(task, []).append(pid)
        if os.path.exists(f"/proc/{pid}/root/{_HEALTHY}"):
            process.healthy_at = min(process.healthy_at, self.now())

    def kill(self, process):
        self._killed.update(task for task, known in self._processes.items() if known is process)
        for pid in (pid for task, pids in self._pids.items() if self._processes[task] is process for pid in pids):
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)

    async def set_drained(self, node, is_drained):
        availability = "drain" if is_drained else "active"
        self._must("node", "update", "--availability", availability, "--yes", "--detach", self._cluster[node].name)

    async def set_powered(self, node, is_powered):
        if is_powered:
            self._cluster[node].start()
            return
        self._cluster[node].kill()
        for process in self.processes():
            if process.node == node:
                self.kill(process)

    async def change_leader(self):
        self._manager.kill()
        self._manager.start()
        self._cluster.leader()
