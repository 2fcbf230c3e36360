"""Tests of the lines that a plan and the history have for the entries of lists and maps."""

from __future__ import annotations

import pytest

from stackd.spec.diff.changes import changed_fields, file_key
from stackd.spec.diff.entry_changes import entry_changes, summarize_entries
from tests.support.builders.spec import load, service_file


def fields(before, after):
    (old,) = load(service_file(before)).spec.services
    (new,) = load(service_file(after)).spec.services
    return [*changed_fields(old.settings, new.settings), *changed_fields(old.task, new.task)]


@pytest.mark.parametrize(
    ("before", "after", "expected"),
    [
        (
            "environment: {A: a, B: b, C: c}",
            "environment: {A: x, C: c, D: ''}",
            ["environment.A a -> x", "environment.B b -> (unset)", 'environment.D (unset) -> ""'],
        ),
        ("command: run -v a", "command: run a b", ["command.1 -v -> (nothing)", "command.2 (nothing) -> b"]),
        ("", "command: run", ["command.0 (nothing) -> run"]),
        ("ports: ['80:80']", "ports: ['81:80']", ["ports 80:80/tcp -> (nothing)", "ports (nothing) -> 81:80/tcp"]),
        (
            "volumes: ['/a:/a:ro', '/c:/c']",
            "volumes: ['/a:/a', '/b:/b', '/c:/c']",
            ["volumes./a.read_only true -> false", "volumes (nothing) -> /b:/b"],
        ),
        ("x-stackd: {route: 'a.test:80'}", "x-stackd: {route: 'a.test:81'}", ["x-stackd.route.a.test.port 80 -> 81"]),
        ("", "healthcheck: {interval: 5s}", ["healthcheck.interval (unset) -> 5.0s"]),
        (
            "dns: [10.0.0.1, 10.0.0.2]",
            "dns: [10.0.0.2, 10.0.0.1]",
            ["dns.0 (nothing) -> 10.0.0.2", "dns.1 10.0.0.2 -> (nothing)"],
        ),
        ("labels: {a: '[]'}", """labels: {a: '[{"digest": 1}]'}""", ['labels.a [] -> [{"digest": 1}]']),
    ],
)
def test_each_changed_entry_gets_a_line(before, after, expected):
    lines = [
        f"{'.'.join((file_key(change[0]), *entry.path))} {entry.before} -> {entry.after}"
        for change in fields(before, after)
        for entry in entry_changes(*change)
    ]
    assert lines == expected


def test_history_names_entries_without_their_values():
    changes = fields("command: run old\nenvironment: {A: old, B: old}", "command: run new\nenvironment: {A: new, C: new}")
    assert [summarize_entries(*change) for change in changes] == [("item 1 changed",), ("A changed", "B removed", "C added")]
