"""Builders for GitOps sync tests: stack files, a small git repository, and an in-memory fake cluster."""

from __future__ import annotations

import asyncio
import os
import subprocess
from collections.abc import Callable
from pathlib import Path

from stackd.base.errors import Problem
from stackd.base.ids import RevisionId
from stackd.base.time import Instant
from stackd.engine.admit.inputs import Applied, Rejected, ReportSource
from stackd.engine.state.values import Wait
from stackd.gitops.runner import DeployResult
from stackd.gitops.snapshot import SourceSnapshot
from stackd.spec.files import DictFiles
from stackd.spec.load import LoadedStack, load_stack
from stackd.spec.load_context import LoadContext


def a_stack_file(image: str = "app:1", extra: str = "") -> str:
    return f"services:\n  web:\n    image: {image}\n{extra}"


def a_loaded_stack(name: str) -> LoadedStack:
    text = a_stack_file().encode()
    return load_stack(text, LoadContext(f"{name}.yaml", name, DictFiles({}), {}))


def a_snapshot(*names: str, label: str = "one") -> SourceSnapshot:
    return SourceSnapshot(label=label, stacks=tuple(a_loaded_stack(name) for name in names))


def write(root: Path, files: dict[str, str]) -> None:
    for path, text in files.items():
        (root / path).parent.mkdir(parents=True, exist_ok=True)
        (root / path).write_text(text)


async def until(condition: Callable[[], bool], seconds: float = 30.0) -> None:
    """Wait until `condition` is true, or fail after `seconds`."""
    async with asyncio.timeout(seconds):
        while not condition():
            await asyncio.sleep(0.005)


class MemoryCluster:
    """A fake cluster for git sync tests that records deployments and status reports. If `refuse` is set, every deployment
    returns that refusal.
    """

    def __init__(self) -> None:
        self.stacks: set[str] = set()
        self.files: dict[str, str] = {}
        self.deployed: list[SourceSnapshot] = []
        self.pruned: list[tuple[str, ...]] = []
        self.reports: list[ReportSource] = []
        self.refuse: Rejected | None = None
        self.waits: tuple[Wait, ...] = ()
        self.moved = False

    def owned_stacks(self, source: str) -> dict[str, str]:
        return {name: self.files[name] for name in self.stacks}

    def has_moved(self, source: str) -> bool:
        return self.moved

    async def moved_stacks(self, source: str, snapshot: SourceSnapshot, missing: object) -> dict[str, str]:
        return {}

    async def with_images(self, source: str, snapshot: SourceSnapshot) -> SourceSnapshot:
        return snapshot

    async def deploy(
        self,
        source: str,
        snapshot: SourceSnapshot,
        prune: tuple[str, ...],
        now: Instant,
        *,
        adopt: bool = False,
        abandoned: object = (),
        precondition: object = None,
    ) -> DeployResult:
        if self.refuse is not None:
            return DeployResult(self.refuse, self.waits)
        self.deployed.append(snapshot)
        self.pruned.append(prune)
        self.files |= {stack.spec.name: stack.file for stack in snapshot.stacks}
        self.stacks = (self.stacks | snapshot.stack_names()) - set(prune)
        return DeployResult(Applied(changed=True, revision=RevisionId(f"r{len(self.deployed)}")), self.waits)

    async def repair(self, source: str, precondition: object = None) -> None:
        """Do nothing, because nobody changes this cluster by hand."""

    async def refused_stacks(
        self, source: str, snapshot: SourceSnapshot, prune: tuple[str, ...], *, adopt: bool = False
    ) -> dict[str, Problem]:
        return {}

    def last_seen(self, source: str) -> str:
        return self.reports[-1].seen if self.reports else ""

    async def report(self, report: ReportSource) -> None:
        self.reports.append(report)


class Repository:
    """A git repository with a working tree, for making test commits."""

    def __init__(self, path: Path) -> None:
        self.path = path
        path.mkdir(parents=True)
        self.git("init", "--quiet", "--initial-branch=main")

    def git(self, *arguments: str) -> str:
        identity = {f"GIT_{role}_{what}": value for role in ("AUTHOR", "COMMITTER") for what, value in _ANN.items()}
        environment = {"PATH": os.environ["PATH"], "HOME": str(self.path), "GIT_CONFIG_NOSYSTEM": "1"} | identity
        done = subprocess.run(["git", *arguments], cwd=self.path, env=environment, capture_output=True, text=True, check=True)
        return done.stdout.strip()

    def commit(self, files: dict[str, str | None], subject: str = "work") -> str:
        """Write files (None deletes one), commit them, and return the commit ID."""
        write(self.path, {path: text for path, text in files.items() if text is not None})
        for path in (path for path, text in files.items() if text is None):
            (self.path / path).unlink()
        self.git("add", "--all")
        self.git("commit", "--quiet", "--allow-empty", "-m", subject)
        return self.git("rev-parse", "HEAD")


_ANN = {"NAME": "Ann", "EMAIL": "ann@example.com"}
