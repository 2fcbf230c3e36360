"""Plays a history on Compose and on stackd. Files are read and written through /proc, so that neither tool is asked."""

from __future__ import annotations

import json
import os
import re
import secrets
import signal
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

from tests.integration.compose.histories import DATA, RELEASES, Answer, Event, History, Kind, Situation, Step, differences_in
from tests.support.hosts.cluster import ClusterNode
from tests.support.hosts.dockerd import PrivateDockerd
from tests.support.hosts.node import poll_until
from tests.support.hosts.shared_state import command_lines
from tests.support.images.archives import docker_archive, entry, layer
from tests.support.images.rootfs import busybox_archive

SECONDS = 240.0
"""Limit for one event. A crash loop backs off, and twenty histories share two cores."""

SETTLING_SECONDS = 4.0
"""The scan takes writes for a part of the start until two seconds after the node has seen the program listen."""

ASKED = 3
SQLITE_HEADER = "SQLite format 3\0"


def image_name(version: int, *, has_volume: bool) -> str:
    return f"{'store' if has_volume else 'site'}:{version}"


def image(version: int, *, has_volume: bool) -> bytes:
    files = layer(entry("app/main.py", str(version).encode()))
    volumes = {"/var/lib/store": {}} if has_volume else {}
    return docker_archive(busybox_archive(), files, name=image_name(version, has_volume=has_volume), Volumes=volumes)


def _is_below(kind: Kind, paths: set[str]) -> bool:
    return any(f"/{kind}".startswith(path) for path in paths)


class Program:
    """The one process of a service, under one of the two tools."""

    def __init__(self, file: Path, report: Callable[[], str]) -> None:
        self.file = file
        self.command = f"httpd -f -p 8000 -r {secrets.token_hex(6)}"
        self.pid = 0
        self._report = report

    def running(self) -> list[int]:
        wanted = self.command.replace(" ", "\0").encode()
        return [pid for pid, command in command_lines().items() if command.rstrip(b"\0") == wanted]

    def await_successor(self) -> None:
        def find() -> int:
            (pid,) = self.running()
            return 0 if pid == self.pid else pid

        self.pid = poll_until(find, f"{self.file} runs again", SECONDS, self._report)

    @property
    def root(self) -> Path:
        return Path(f"/proc/{self.pid}/root")

    def write(self, kind: Kind, number: int) -> None:
        path = self.root / kind.format(number)
        path.parent.mkdir(parents=True, exist_ok=True)
        header = SQLITE_HEADER if kind is Kind.DATABASE and not path.exists() else ""
        with path.open("a") as file:
            file.write(f"{header}{number}\n")
            file.flush()
            os.fsync(file)

    def files(self, kind: Kind) -> set[str]:
        """Return each write that the program finds, as its file's name and its line."""
        paths = self.root.glob(kind.format("*"))
        return {f"{path.name} {line}" for path in paths for line in path.read_text().removeprefix(SQLITE_HEADER).split()}

    def version(self) -> tuple[int, int]:
        """Return the numbers of its image and of its variable."""
        variable = re.search(rb"VARIABLE=(\d+)", Path(f"/proc/{self.pid}/environ").read_bytes())
        return int((self.root / "app/main.py").read_text()), int(variable[1])


class Pair:
    """One history's service under both tools. Each method raises AssertionError if stackd's program lacks a file."""

    def __init__(self, history: History, folder: Path, port: int, engine: PrivateDockerd, node: ClusterNode) -> None:
        self.history = history
        self.trace: list[str] = []
        self.theirs = Program(folder / "compose" / history.name / "compose.yaml", str)
        self.ours = Program(folder / "stackd" / history.name / "compose.yaml", self._status)
        self._port = port
        self._engine = engine
        self._node = node
        self._version = (1, 1)
        self._mounts = {"/srv/store"} if history.has_named_volume else set()
        self._disposable: set[str] = set()
        self._carried: dict[Kind, set[str]] = {kind: set() for kind in Kind}
        """The writes that stackd has copied into a volume, and that Compose has dropped."""
        self._excused: dict[Kind, set[str]] = {kind: set() for kind in Kind}
        """The writes that only Compose still has, for a reason in the manual."""
        self._before: dict[Kind, set[str]] = {}
        self._has_just_restarted = False

    def deploy(self) -> None:
        self._save()
        self._compose("up", "-d")
        self._stackd("apply", "-f", self.ours.file)
        self._await_successors()

    def write(self, number: int) -> None:
        time.sleep(SETTLING_SECONDS)
        for kind in self.history.steps[number].writes:
            self.theirs.write(kind, number)
            self.ours.write(kind, number)
        self._before = {kind: self.ours.files(kind) for kind in Kind}

    def play(self, number: int) -> None:
        step = self.history.steps[number]
        self._act(step)
        self._compare(step)

    def _act(self, step: Step) -> None:
        """Cause the event, unless it is the reboot, which all histories share."""
        self.trace.append(f"{[kind.name for kind in step.writes]} {step.event}")
        service = f"{self.history.name}_web"
        match step.event:
            case Event.KILL | Event.CRASH:
                number = signal.SIGKILL if step.event is Event.KILL else signal.SIGTERM
                os.kill(self.theirs.pid, number)
                os.kill(self.ours.pid, number)
            case Event.RESTART:
                self._compose("restart")
                self._stackd("restart", service)
            case Event.STOP_AND_START:
                self._compose("stop")
                self._stackd("stop", service)
                assert not self.ours.running()
                self._compose("start")
                self._stackd("start", service)
            case Event.VARIABLE | Event.IMAGE:
                if not self._release(step):
                    return
        self._await_successors()

    def _await_successors(self) -> None:
        self.theirs.await_successor()
        self.ours.await_successor()
        name = f"{self.history.name}_web"
        poll_until(lambda: self._node.running_tasks(name), f"{name} is reported as running", SECONDS, self._status)

    def _compare(self, step: Step) -> None:
        assert self.ours.version() == self.theirs.version() == self._version
        has_data = any(self._before[kind] for kind in self._protected())
        situation = Situation(self.history, step.event, has_data, bool(self._before[Kind.OTHER]), self._has_just_restarted)
        differences = differences_in(situation)
        for kind in Kind:
            found = self.ours.files(kind)
            expected = (self.theirs.files(kind) | self._carried[kind]) - self._excused[kind]
            assert found <= expected, f"only stackd has {found - expected}"
            missing = expected - found
            counts_as = Kind.OTHER if _is_below(kind, self._disposable) else kind
            is_excused = any(counts_as in difference.gone for difference in differences)
            assert is_excused or not missing, f"only Compose has {missing}"
            if missing:
                self.trace.append(f"differs: {kind.name}")
            self._excused[kind] |= missing
        for kind in self._protected():
            assert self._before[kind] <= self.ours.files(kind), f"stackd has dropped {self._before[kind]} without asking"
        if step.event not in RELEASES:
            self._has_just_restarted = True

    def _protected(self) -> list[Kind]:
        """Return the kinds of data that have neither a volume nor the user's permission to go."""
        return [kind for kind in DATA if not _is_below(kind, self._mounts | self._disposable)]

    def _release(self, step: Step) -> bool:
        """Deploy a change, and answer stackd's question. Return False if the answer was to withdraw it."""
        earlier = self._version
        image_number, variable = earlier
        self._version = (image_number + 1, variable) if step.event is Event.IMAGE else (image_number, variable + 1)
        self._save()
        at_stake = [kind for kind in self._protected() if self._before[kind]]
        question = self._stackd("apply", "-f", self.ours.file, code=ASKED if at_stake else 0)
        if at_stake:
            self.trace.append(f"asked: {step.answer}")
            assert self.ours.running() == [self.ours.pid]
            if step.answer is Answer.WITHDRAW:
                self._version = earlier
                self._save()
                return False
            self._answer(step.answer, question, at_stake)
            self._save()
            self._stackd("apply", "-f", self.ours.file)
        self._compose("up", "-d")
        self._has_just_restarted = False
        return True

    def _answer(self, answer: Answer, question: str, at_stake: list[Kind]) -> None:
        """Take the paths from the question, as a user would."""
        if answer is Answer.DISPOSABLE:
            for paths in re.findall(r"disposable: \[([^]]+)", question):
                self._disposable.update(paths.split(", "))
            return
        self._mounts.update(re.findall(r"volumes: \[\W?[\w-]+:(/[\w/]+)", question))
        for kind in at_stake:
            self._carried[kind] = self._before[kind]

    def _save(self) -> None:
        history = self.history
        volumes = {path.strip("/").replace("/", "-"): path for path in sorted(self._mounts)}
        service = {
            "image": image_name(self._version[0], has_volume=history.has_anonymous_volume),
            "environment": {"VARIABLE": str(self._version[1])},
            "volumes": [f"{name}:{path}" for name, path in volumes.items()],
        }
        if history.restart:
            service["restart"] = history.restart
        else:
            service["deploy"] = {"restart_policy": {"condition": "any"}}
        if history.starts_first:
            service.setdefault("deploy", {})["update_config"] = {"order": "start-first"}
        if history.has_port:
            service["ports"] = [f"{self._port}:8000"]
        if self._disposable:
            service["x-stackd"] = {"volumes": {"disposable": sorted(self._disposable)}}
        top = {"name": history.name, "volumes": {name: {} for name in volumes}, "x-stackd": {"executor": "container"}}
        if history.is_compose_dialect:
            top["x-stackd"]["dialect"] = "compose"
        for program in (self.theirs, self.ours):
            command = ["sh", "-c", f"trap 'exit 0' TERM; {program.command} & wait $$!"]
            program.file.parent.mkdir(parents=True, exist_ok=True)
            program.file.write_text(json.dumps({**top, "services": {"web": {**service, "command": command}}}, indent=1))

    def _compose(self, *arguments: str) -> None:
        command = ["docker-compose", "-f", str(self.theirs.file), *arguments]
        environment = {**os.environ, "DOCKER_HOST": self._engine.url}
        done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False, timeout=SECONDS)
        assert done.returncode == 0, done.stderr

    def _stackd(self, *arguments: str | Path, code: int = 0) -> str:
        done = self._node.cli(*arguments, seconds=SECONDS)
        assert done.code == code, f"stackd {arguments[0]} exits with {done.code}, not {code}\n{done.out}{done.err}"
        return done.out + done.err

    def _status(self) -> str:
        return self._node.cli("service", "ps", "--no-trunc", f"{self.history.name}_web").out
