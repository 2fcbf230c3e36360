"""Tests of describing spec changes with stack file keys and units."""

from __future__ import annotations

import pytest

from stackd.spec.diff.changes import file_key, format_change


@pytest.mark.parametrize(
    ("field", "key"),
    [
        ("container.image", "image"),
        ("container.env", "environment"),
        ("container.mounts", "volumes"),
        ("container.stop_grace_ns", "stop_grace_period"),
        ("container.healthcheck.interval_ns", "healthcheck.interval"),
        ("container.labels.org.example.role", "labels.org.example.role"),
        ("labels.tier", "deploy.labels.tier"),
        ("replicas", "deploy.replicas"),
        ("update.delay_ns", "deploy.update_config.delay"),
        ("restart.max_attempts", "deploy.restart_policy.max_attempts"),
        ("limits.nano_cpus", "deploy.resources.limits.cpus"),
        ("reservations.memory_bytes", "deploy.resources.reservations.memory"),
        ("placement.constraints", "deploy.placement.constraints"),
        ("ports", "ports"),
        ("container.groups", "group_add"),
        ("container.shm_size_bytes", "shm_size"),
        ("container.hosts", "extra_hosts"),
        ("limits.cpuset", "cpuset"),
    ],
)
def test_spec_field_maps_to_its_stack_file_key(field: str, key: str) -> None:
    assert file_key(field) == key


@pytest.mark.parametrize(
    ("field", "before", "after", "words"),
    [
        ("container.image", "nginx:1.25", "nginx:1.26", ("nginx:1.25", "nginx:1.26")),
        ("unlimited_pids", "false", "true", ("(unset)", "-1")),
        ("replicas", "3", "4", ("3", "4")),
        ("update.delay_ns", "10000000000", "0", ("10s", "0.0s")),
        ("limits.nano_cpus", "500000000", "0", ("0.5", "0")),
        ("limits.memory_bytes", "67108864", "0", ("64MiB", "0")),
        ("container.user", "", "www", ("(unset)", "www")),
        ("container.env", '["A=1","B=2"]', '["A=3","B=2"]', ("A=1", "A=3")),
        ("container.env", '["A=1"]', '["A=1","B=2"]', ("(nothing)", "B=2")),
        (
            "container.configs",
            '[{"source":"app","target":"/app","digest":"0011223344"}]',
            '[{"source":"app","target":"/app","digest":"99887766aa"}]',
            ("app (00112233)", "app (99887766)"),
        ),
        (
            "ports",
            '[{"target":80,"published":8080,"protocol":"tcp","mode":"ingress","host_ip":""}]',
            "[]",
            ("8080:80/tcp", "(nothing)"),
        ),
        ("container.mounts", "[]", '[{"type":"volume","target":"/data","source":"db"}]', ("(nothing)", "db:/data")),
    ],
)
def test_changed_values_are_formatted_in_stack_file_notation(
    field: str, before: str, after: str, words: tuple[str, str]
) -> None:
    assert format_change(field, before, after) == words
