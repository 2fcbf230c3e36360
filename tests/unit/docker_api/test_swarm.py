"""Tests of the parsing of Docker's swarm updates."""

from __future__ import annotations

import json
from typing import Any

import pytest

from stackd.docker_api.swarm import (
    DEFAULT_SPEC,
    SwarmChange,
    check_version,
    ignored_settings_warnings,
    swarm_change,
)
from stackd.http.messages import HttpError

SHOWN = {**DEFAULT_SPEC, "EncryptionConfig": {"AutoLockManagers": True}}


@pytest.mark.parametrize(
    ("told", "change"),
    [
        (SHOWN, SwarmChange()),
        (None, SwarmChange()),
        ({"Name": "default", "Labels": None, "Raft": {"ElectionTick": 0}, "CAConfig": {}}, SwarmChange()),
        ({"Orchestration": {"TaskHistoryRetentionLimit": 3}}, SwarmChange(history=3)),
        ({"EncryptionConfig": {"AutoLockManagers": False}}, SwarmChange(autolock=False)),
        ({"CAConfig": {"NodeCertExpiry": 7200 * 10**9}}, SwarmChange(certificate_life_ns=7200 * 10**9)),
        ({"CAConfig": {"SigningCACert": "x"}}, SwarmChange(root="x")),
    ],
)
def test_swarm_change_includes_only_changed_settings(told: Any, change: SwarmChange) -> None:
    assert swarm_change(SHOWN, told) == change


@pytest.mark.parametrize(
    ("told", "says"),
    [
        ({"CAConfig": {"ExternalCAs": [{"URL": "https://ca.test"}]}}, "does not support the swarm setting --external-ca"),
        ({"Dispatcher": {"HeartbeatPeriod": -9}}, "must be a non-negative number"),
        ({"Raft": {"SnapshotInterval": "often"}}, "must be a non-negative number"),
        ({"Labels": ["a"]}, "JSON object with string values"),
        ({"Name": "other"}, "must be named"),
        ({"Orchestration": {"TaskHistoryRetentionLimit": "many"}}, "invalid swarm spec"),
        (["a"], "JSON object"),
    ],
)
def test_swarm_change_rejects_unsupported_and_invalid_settings(told: Any, says: str) -> None:
    with pytest.raises(HttpError, match=says) as refused:
        swarm_change(SHOWN, told)
    assert refused.value.status == 400


def test_swarm_settings_without_effect_are_stored_and_cause_a_warning() -> None:
    def after(shown: Any, sent: Any) -> Any:
        return {**shown, **json.loads(swarm_change(shown, sent).kept or "{}")}

    raft, dispatcher = {"SnapshotInterval": 5000, "KeepOldSnapshots": 3}, {"HeartbeatPeriod": 9}
    changed = after(SHOWN, {"Labels": {"a": "b"}, "Raft": raft, "Dispatcher": dispatcher})
    assert (changed["Labels"], changed["Raft"]) == ({"a": "b"}, {**DEFAULT_SPEC["Raft"], **raft})
    (warning,) = ignored_settings_warnings(changed)
    assert warning.endswith("no effect in stackd: Raft.SnapshotInterval, Raft.KeepOldSnapshots, Dispatcher.HeartbeatPeriod")
    assert after(changed, {"Raft": {"SnapshotInterval": 0, "KeepOldSnapshots": 0}})["Raft"]["KeepOldSnapshots"] == 0
    assert after(changed, {"Labels": {}})["Labels"] == {}
    assert swarm_change(changed, changed) == SwarmChange()
    assert ignored_settings_warnings(SHOWN) == []


def test_repeating_a_force_rotate_value_rotates_the_root_ca_only_once() -> None:
    first = swarm_change(SHOWN, {"CAConfig": {"ForceRotate": 1}})
    assert first.new_root == 1
    assert swarm_change({**SHOWN, **json.loads(first.kept)}, {"CAConfig": {"ForceRotate": 1}}) == SwarmChange()


@pytest.mark.parametrize(("version", "status"), [("6", 500), ("", 400), ("x", 400)])
def test_swarm_update_rejects_a_stale_or_invalid_version(version: str, status: int) -> None:
    check_version({"Version": {"Index": 7}}, "7")
    with pytest.raises(HttpError) as refused:
        check_version({"Version": {"Index": 7}}, version)
    assert refused.value.status == status
