"""Helpers that deploy the settings in key_table.py and observe their effects. Used by the tests of both executors."""

from __future__ import annotations

import asyncio
import fnmatch
import subprocess
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import asdict
from pathlib import Path
from typing import Any

import msgspec

from stackd.agent.executor.base import Controller, TaskContext
from stackd.base.errors import TaskFault
from stackd.base.ids import BlobDigest, NetworkId
from stackd.engine.state.values import Attachment
from stackd.spec.stack import GenericResource, NetworkSpec
from tests.support.builders.docker import IMAGE, a_context
from tests.support.contracts.key_table import CONTENTS, Key, Probe, Refused, Since

SECONDS = 30.0
MARK = "@@"


def groups(keys: Sequence[Key], executor: str, api: tuple[int, int] = (0, 0)) -> dict[str, list[Key]]:
    """Return the stack file settings that the executor accepts, grouped so that each group can be tested in one task."""
    together: dict[str, list[Key]] = defaultdict(list)
    for key in keys:
        if not isinstance(effect_of(key, executor, api), Refused):
            together[key.group].append(key)
    return together


def refused(keys: Sequence[Key], executor: str, api: tuple[int, int] = (0, 0)) -> list[Key]:
    return [key for key in keys if isinstance(effect_of(key, executor, api), Refused)]


def effect_of(key: Key, executor: str, api: tuple[int, int]) -> Any:
    """Return the expected effect of a stack file setting for the given executor and Docker API version."""
    effect = key.effect(executor)
    if isinstance(effect, Since):
        return effect.then if api >= effect.api else effect.before
    return effect


def a_task_of(keys: Sequence[Key], executor: str) -> TaskContext:
    """Return a task that combines the settings of all `keys`, runs their probe commands and then sleeps."""
    container: dict[str, Any] = {"image": IMAGE, "entrypoint": ("/bin/sh", "-c")}
    task: dict[str, Any] = {}
    network: dict[str, Any] = {}
    for key in keys:
        for merged, fragment in ((container, key.container), (task, key.task), (network, key.network)):
            for name, value in fragment.items():
                known = merged.get(name, ())
                merged[name] = tuple(dict.fromkeys((*known, *value))) if isinstance(value, tuple) else value
    probes = [key.effect(executor) for key in keys]
    command = (_script([probe.command if isinstance(probe, Probe) else ":" for probe in probes]), "word-of-the-command")
    context = a_context(command, files=CONTENTS, task=task, **container)
    generic = (GenericResource(kind="gpu", names=("gpu-7",)),)
    if executor == "docker":
        # Docker creates bridge networks; on other networks, containers behave like process tasks
        network = {"driver": "bridge"} | network
    spec = NetworkSpec(name="shop_front", **network)
    v6 = "fd00:117::9/64" if spec.ipv6 else ""
    given = Attachment(network=NetworkId("front"), v4="10.117.3.9/24", v6=v6)  # as a manager would allocate it
    attachments = (given,) if any(one.network == spec.name for one in context.spec.networks) else ()
    return TaskContext(
        msgspec.structs.replace(context.assignment, generic=generic, attachments=attachments),
        context.spec,
        {BlobDigest(digest): data for digest, data in CONTENTS.items()},
        {"shop_front": spec},
    )


def _script(commands: Sequence[str]) -> str:
    probes = [f"echo {MARK} {number}\n{{ {command}\n}} 2>&1" for number, command in enumerate(commands)]
    return "\n".join(["trap 'exit 0' TERM USR1", *probes, f"echo {MARK} end", "sleep 1000 & wait"])


async def outputs(controller: Controller, count: int) -> list[str]:
    """Wait until a task has run all its probe commands, and return the output of each."""
    async with asyncio.timeout(SECONDS):
        while True:
            lines = [line.line.decode() async for block in controller.logs(follow=False, tail=-1, since=0) for line in block]  # type: ignore[arg-type]
            if f"{MARK} end" in lines:
                break
            await asyncio.sleep(0.05)
    found: list[list[str]] = [[] for _ in range(count)]
    current: list[str] = []
    for line in lines:
        mark, _, number = line.partition(" ")
        if mark == MARK:
            current = found[int(number)] if number != "end" else []
        else:
            current.append(line)
    return ["\n".join(each) for each in found]


async def fault_of(controller: Controller) -> str:
    """Prepare and start a task, and return the error code with which it is rejected, or ""."""
    try:
        await controller.prepare()
        await controller.start()
    except TaskFault as fault:
        return fault.code
    finally:
        await controller.remove()
    return ""


def value_at(value: Any, path: str) -> Any:
    """Return the value at a dotted path in nested mappings and lists.

    A segment `=X` selects the mapping item whose key matches the glob X, or the list item whose `Target` is X.
    """
    while path:
        if isinstance(value, Mapping) and path in value:
            return value[path]
        part, _, rest = path.partition(".")
        if part.startswith("=") and isinstance(value, Mapping):
            value = next(item for key, item in value.items() if fnmatch.fnmatch(key, part[1:]))
        elif part.startswith("="):
            value = next(item for item in value if item["Target"] == part[1:])
        elif isinstance(value, Mapping):
            value = value[part]
        else:
            value = value[int(part)]
        path = rest
    return value


def fields(plan: Any) -> Mapping[str, Any]:
    """Convert the launch plan that a task's monitor process receives to nested dicts."""
    return asdict(plan)


@contextmanager
def shared_directory(path: Path) -> Iterator[Path]:
    """Create a directory that contains a file `given`, as a shared mount so that mount propagation can be tested."""
    path.mkdir()
    subprocess.run(["mount", "--bind", path, path], check=True)
    try:
        subprocess.run(["mount", "--make-shared", path], check=True)
        (path / "given").write_text("given\n")
        yield path
    finally:
        subprocess.run(["umount", "--recursive", path], check=True)
