"""The current code reads all data that a recorded release wrote, and its commands print the same JSON for that data."""

from __future__ import annotations

import contextlib
import json
import tarfile
from collections.abc import Iterator, Sequence
from fnmatch import fnmatch
from typing import Any

import pytest

from stackd.api.control.service import NODES
from stackd.api.rpc.method import Empty
from stackd.base.errors import StackdError
from tests.released.life import command_outputs, run
from tests.released.releases import RECORDED, RELEASES, recorded_level
from tests.released.samples import read_sample
from tests.support.hosts.cluster import ClusterNode, cluster_of

VOLATILE_FIELDS = (
    "status.version",
    "version.version",
    "nodes.items.version",
    "node.version",
    "version.daemon.*",
    "version.commit",
    "plan.known_level",
    "node*.cpus",
    "node*.memory_bytes",
    "node*.arch",
    "node*.disks.*",
    "*.certificate_until",
    "applied.revision",
    "applied.changed",  # the stack file has a different path in each run
    "plan.base_version",
    "*.file",
    # Human-readable text may change. Scripts use the accompanying codes and states.
    "*.message",
    "*.error",
    "*.hint",
    "*.effect",
    "*.next",
    "validation.warnings",
    "plan.warnings",  # they concern the file, which is read with the current defaults
)
"""Patterns of JSON fields whose value depends on the machine, the time or the version. The fields must still be present."""

REMOVED_FIELDS = ("plan.foreign_stacks", "*.new_names", "joiner to manager.knows_data_path_port")
"""Patterns of the flags that only stackd 1.6 has read."""

MAY_GROW = (
    "validation.items",
    "nodes.items.executors",
    "node.executors",
    "plan.services.changes",  # a service that is replaced anyway also gains the current defaults
    "plan.services.entries",
    "stacks.items.warnings",
    "status.stacks.warnings",
    "status.problems",
)
"""JSON lists that a later release may extend with new warnings, executors or defaults. The recorded items must remain."""

COMPARED_AFTER_RESTORE = ("service", "networks", "network", "configs", "config", "secrets", "secret", "users")
"""The recorded commands to compare after a restore. They show no nodes, because the restored node has a new identity."""


def missing(recorded: Any, now: Any, path: str, volatile: Sequence[str] = ()) -> Iterator[str]:
    """Yield a message for each recorded value that is now missing or different. New fields are ignored."""
    if type(recorded) is not type(now):
        yield f"{path} was {recorded!r} and is {now!r}"
    elif isinstance(recorded, dict):
        for name, value in recorded.items():
            if name in now:
                yield from missing(value, now[name], f"{path}.{name}", volatile)
            elif not any(fnmatch(f"{path}.{name}", pattern) for pattern in REMOVED_FIELDS):
                yield f"{path}.{name} is gone; it was {value!r}"
    elif isinstance(recorded, list) and len(recorded) == len(now):
        for before, after in zip(recorded, now, strict=True):
            yield from missing(before, after, path, volatile)
    elif path in MAY_GROW and len(recorded) < len(now):
        kept = (any(not list(missing(before, after, path, volatile)) for after in now) for before in recorded)
        yield from (f"{path} has lost {before!r}" for before, is_kept in zip(recorded, kept, strict=True) if not is_kept)
    elif recorded != now and not any(fnmatch(path, pattern) for pattern in volatile):
        yield f"{path} was {recorded!r} and is {now!r}"


def assert_output_preserved(recorded: dict[str, Any], now: dict[str, Any]) -> None:
    """Assert that each command's current JSON output contains everything in its recorded output."""
    lost = [sentence for name in recorded for sentence in missing(recorded[name], now[name], name, VOLATILE_FIELDS)]
    assert not lost, "\n".join(lost)


@pytest.mark.parametrize("release", RELEASES)
def test_records_encoded_by_a_release_decode_to_the_same_field_values(release: str) -> None:
    samples = json.loads((RECORDED / release / "samples.json").read_text())
    lost = [
        sentence
        for what, written in samples.items()
        for one in written
        for sentence in missing(one["says"], read_sample(what, one["bytes"]), what)
    ]
    assert not lost, "\n".join(lost)


@pytest.fixture(params=RELEASES)
def node(request: pytest.FixtureRequest) -> Iterator[ClusterNode]:
    """Yield a stopped node that has the recorded release's data directory, context file and backup."""
    with cluster_of(1, started=False) as cluster:
        with tarfile.open(RECORDED / request.param / "data.tar.gz") as tar:
            tar.extractall(cluster[0].home, filter="tar")
        yield cluster[0]


@pytest.fixture
def recorded(node: ClusterNode, request: pytest.FixtureRequest) -> dict[str, Any]:
    found: dict[str, Any] = json.loads((RECORDED / request.node.callspec.params["node"] / "pages.json").read_text())
    return found


@pytest.fixture
def level(request: pytest.FixtureRequest) -> int:
    return recorded_level(request.node.callspec.params["node"])


def start(node: ClusterNode) -> None:
    node.start_soon()
    node.wait_started()
    node.eventually(lambda: _is_ready(node) and not node.waiting_for, "the node is ready")


def _is_ready(node: ClusterNode) -> bool:
    with contextlib.suppress(StackdError), node.client() as client:  # fails until a leader is elected
        return any(one.state == "ready" for one in client.call(NODES, Empty()).items if one.id == node.id)
    return False


@pytest.mark.needs("root", "net")
def test_daemon_opens_the_data_directory_of_an_earlier_release_and_prints_the_same_json(
    node: ClusterNode, recorded: dict[str, Any], level: int
) -> None:
    start(node)
    context = ("--context", str(node.home / "ann.json"))
    remote_output = json.loads(node.host_of.run(*node.program, "service", "ls", "-o", "json", *context))
    assert_output_preserved({"services": recorded["services"]["items"]}, {"services": remote_output["items"]})
    # Last, because its `apply` gives the stack the current defaults.
    assert_output_preserved(recorded, command_outputs(node, level))


@pytest.mark.needs("root", "net")
def test_cluster_restored_from_a_backup_of_an_earlier_release_prints_the_same_json(
    node: ClusterNode, recorded: dict[str, Any], level: int
) -> None:
    node.data = node.home / "restored"
    address = ("--listen-addr", node.address, "--advertise-addr", node.address)
    run(node, "cluster", "restore", "--data-dir", node.data, "--executor", "process", *address, node.home / "shop.backup")
    start(node)
    assert_output_preserved(
        {name: recorded[name] for name in COMPARED_AFTER_RESTORE}, command_outputs(node, level, COMPARED_AFTER_RESTORE)
    )


# The following test checks that the comparison detects incompatible changes.


@pytest.mark.parametrize(
    ("now", "sentence"),
    [
        ({"items": [{"name": "web"}]}, "page.items.slot is gone; it was 1"),
        ({"items": [{"name": "web", "slot": "1"}]}, "page.items.slot was 1 and is '1'"),
        ({"items": [{"name": "job", "slot": 1}]}, "page.items.name was 'web' and is 'job'"),
        ({"items": []}, "page.items was [{'name': 'web', 'slot': 1}] and is []"),
        ({"items": [{"name": "web", "slot": 1, "more": True}], "more": 1}, ""),
    ],
)
def test_json_comparison_reports_removed_and_changed_fields_but_not_new_ones(now: dict[str, Any], sentence: str) -> None:
    assert "".join(missing({"items": [{"name": "web", "slot": 1}]}, now, "page")) == sentence
