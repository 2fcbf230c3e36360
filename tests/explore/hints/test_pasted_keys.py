"""Each `x-stackd` key that a hint prints is valid YAML, and pasting it as printed ends the message."""

import ast
import asyncio
import functools
import json
import re
from pathlib import Path
from typing import NamedTuple

import pytest

from stackd.spec.diagnostics.problems import Problems
from stackd.spec.extension.table import EXTENSION_KEYS, SECTIONS
from stackd.spec.load import parse
from stackd.spec.nodes import plain
from tests.explore.hints.server import Server
from tests.explore.hints.stories.story import DATA, NIGHTLY, WEB
from tests.support.simulator.loop import run

ROOT = Path(__file__).parents[3]

PRINTED = re.compile(r"x-stackd: \{(?:[^{}]|\{[^{}]*\})*\}")
DOTTED = re.compile(r"`x-stackd\.[a-z_.]+: ")


class Case(NamedTuple):
    """The services whose deployment prints a hint with `key`, after `before`. It is for all services, unless `is_at_top`."""

    key: str
    services: dict
    before: dict | None = None
    is_at_top: bool = False


def numbered(variable):
    return {f"db{n}": WEB | {"volumes": [f"/srv/db{n}:/srv"], "environment": {"A": variable}} for n in (1, 2)}


ROUTED = {"x-stackd": {"route": {"host": "shop.test", "port": 8000, "tls": "off"}}}
RESTORED = {"x-stackd": {"backup": NIGHTLY, "fence": False, "volumes": {"when_lost": "restore"}}}
CRON = {"mode": "replicated-job", "labels": {"swarm.cronjob.schedule": "0 3 * * *"}}

CASES = [
    Case("confirm", {"web": WEB | {"cgroup_parent": "shop.slice"}}),
    Case("dialect", {"web": WEB | {"volumes": ["data:/srv:z"]}}, is_at_top=True),
    Case("fence", {"web": WEB | DATA | RESTORED}),
    Case("omit", {"web": WEB | ROUTED | {"ports": ["80:8000"]}}),
    Case("optional_variables", {"web": WEB | {"environment": ["API_KEY"]}}, is_at_top=True),
    Case("route", {"web": WEB | {"ports": ["80:8000"]}}),
    Case("run", {"job": {"image": "job:exits-0-after-1s", "deploy": CRON}}),
    Case("update.group", numbered("2"), before=numbered("1")),
    Case("volumes.shared", {"web": WEB | DATA | {"deploy": {"replicas": 2}}}),
]

APPLIED_ELSEWHERE = {
    "executor": "unit/engine/services/test_default_executor.py",
    "inherits": "unit/manager/sources/promotion/test_environment_names.py",
    "pin_image": "unit/manager/deploy/test_tag_groups.py",
    "shared_names": "unit/manager/sources/promotion/test_environment_names.py",
    "unmirrored": "unit/manager/deploy/test_mirror_hazards.py",
    "update.members": "unit/engine/volumes/test_disposable.py",
    "update.wait_for_ports": "explore/test_port_guesses.py",
    "volumes.disposable": "unit/manager/deploy/test_planned_steps.py",
    "volumes.hides_image": "explore/test_hidden_files.py",
    "volumes.host_folders": "unit/engine/volumes/test_disposable.py",
    "volumes.logs_and_caches": "unit/manager/volumes/test_anonymous_backups.py",
    "volumes.mirror": "unit/manager/deploy/test_mirror_hazards.py",
    "volumes.per_node": "unit/engine/volumes/test_shared_files.py",
    "volumes.prefer_git": "integration/node/test_writable_git_folders.py",
    "volumes.when_lost": "unit/engine/volumes/test_missing_disks.py",
}
"""The keys whose message takes several nodes, sources or real files, with a test that sets the key and sees the cause end."""


@functools.cache
def messages():
    """Return the texts of the source that mention `x-stackd`, with `VALUE` for each placeholder. Docstrings aren't texts."""
    found = []
    for path in (ROOT / "stackd").rglob("*.py"):
        source = path.read_text()
        if not re.search(r"x-stackd(: |\.[a-z_.]+: )", source):
            continue
        nodes = list(ast.walk(ast.parse(source)))
        skipped = {node.value for node in nodes if isinstance(node, ast.Expr)}
        skipped.update(part for node in nodes if isinstance(node, ast.JoinedStr) for part in node.values)
        for node in nodes:
            if isinstance(node, ast.JoinedStr):
                found.append("".join(part.value if isinstance(part, ast.Constant) else "VALUE" for part in node.values))
            elif isinstance(node, ast.Constant) and isinstance(node.value, str) and node not in skipped:
                found.append(node.value)
    return [text for text in found if "x-stackd" in text]


def parsed(line):
    problems = Problems()
    root = parse(line.encode(), "hint", problems)
    assert not problems.errors(), line
    return plain(root)["x-stackd"]


def keys_in(line):
    for name, value in parsed(line).items():
        yield from (f"{name}.{inner}" for inner in value) if name in SECTIONS else (name,)


def merged(old, new):
    if not (isinstance(old, dict) and isinstance(new, dict)):
        return new
    return old | {name: merged(old.get(name), value) for name, value in new.items()}


def test_no_message_prints_a_dotted_key_with_a_value():
    assert [text for text in messages() if DOTTED.search(text)] == []


def test_each_printed_key_exists_and_is_applied_by_a_test():
    printed = {key for text in messages() for line in PRINTED.findall(text) for key in keys_in(line)} - {"VALUE"}
    assert printed <= {f"{key.section}.{key.name}".lstrip(".") for key in EXTENSION_KEYS}
    assert printed <= {"volumes.when_missing", *APPLIED_ELSEWHERE, *(case.key for case in CASES)}, "add a case"
    for key, path in APPLIED_ELSEWHERE.items():
        assert key.rpartition(".")[2] in (ROOT / "tests" / path).read_text(), key


def test_pasted_key_ends_the_wait_for_an_unreachable_backup_target():
    async def main():
        async with Server(uses_git=False).running() as server:
            await server.add_backup_target()
            server.target.is_reachable = False
            restored = {"backup": NIGHTLY, "volumes": {"when_missing": "restore"}}
            web = WEB | {"restart": "always", "volumes": ["/srv"], "x-stackd": restored}
            await server.deploy(web=web)
            (line,) = set(PRINTED.findall(repr(await server.problems())))
            assert list(keys_in(line)) == ["volumes.when_missing"]
            await server.deploy(web=merged(web, {"x-stackd": parsed(line)}))
            assert line not in repr(await server.problems())

    run(main())


@pytest.mark.parametrize("case", CASES, ids=lambda case: case.key)
def test_pasted_key_ends_its_message(case, tmp_path):
    async def hints(server, services, extension=None):
        file = tmp_path / "shop.yaml"
        file.write_text(json.dumps({"services": services, "volumes": {"data": {}}, "x-stackd": extension or {}}))
        command = await server.start("plan", "-f", str(file))
        await asyncio.sleep(1)
        said = " ".join(command.output.split())
        return [line for line in PRINTED.findall(said) if case.key in keys_in(line)], said

    async def main():
        async with Server(uses_git=False).running() as server:
            await server.add_backup_target()
            await server.type(f"node update --entry on {server.host.hostname}")
            if case.before:
                await server.deploy(**case.before)
            lines, said = await hints(server, case.services)
            assert lines, said
            pasted = parsed(lines[0].replace("HOST", "shop.localhost"))
            if case.is_at_top:
                lines, said = await hints(server, case.services, pasted)
            else:
                services = {name: merged(service, {"x-stackd": pasted}) for name, service in case.services.items()}
                lines, said = await hints(server, services)
            assert not lines, said
            assert "error[" not in said

    run(main())
