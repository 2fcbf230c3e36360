"""Every interface of the previous release still exists and is unchanged, apart from the listed breaks.

A failure names what was removed. Restore it, and add the new interface alongside. See `docs/development/testing.md`.
"""

from __future__ import annotations

import fnmatch
from collections.abc import Callable
from itertools import chain
from typing import Any

import click
import pytest
from msgspec import Struct, defstruct, inspect

from stackd.cli.main import cli
from tests.released.facts import collect_facts, format_facts, incompatibilities, parse_facts
from tests.released.offer import interface_facts, stack_file_facts
from tests.released.offer_commands import command_facts
from tests.released.offer_records import RecordCollector
from tests.released.releases import PREVIOUS_RELEASE, RECORDED

pytestmark = pytest.mark.quick

BREAKS: dict[str, tuple[str, ...]] = {
    "Only 1.6 read these flags, or made these calls.": (
        "api.ApplyRequest.lists_compose_keys*",
        "api.IssueUserRequest*",
        "api.JoinRequest.knows_data_path_port*",
        "api.LogsRequest.blocks*",
        "api.PlanView.foreign_stacks*",
        "api.PushedImages.takes_layouts*",
        "api.SourceView.new_names*",
        "api.SourcesView.has_*",
        "api.Volumes.selects_copies*",
        "call /stackd.v1.Cluster/IssueUser*",
        "call /stackd.v1.Control/SearchLogs*",
    ),
}
"""Each deliberate break, with patterns for the names of the facts that it changes. Empty this when a release is recorded."""


@pytest.fixture(scope="module")
def present() -> dict[str, str]:
    return interface_facts()


@pytest.fixture(scope="module")
def recorded() -> dict[str, str]:
    return parse_facts((RECORDED / PREVIOUS_RELEASE / "offer.txt").read_text())


def test_every_interface_of_the_previous_release_still_exists_unchanged(
    recorded: dict[str, str], present: dict[str, str]
) -> None:
    excused = {name for pattern in chain(*BREAKS.values()) for name in fnmatch.filter(recorded, pattern)}
    gone = list(incompatibilities({name: what for name, what in recorded.items() if name not in excused}, present))
    assert not gone, "\n".join(
        (f"{len(gone)} facts of {PREVIOUS_RELEASE} were removed or changed (see docs/development/testing.md):", *gone)
    )


def test_a_listed_break_excuses_only_facts_that_have_changed(recorded: dict[str, str], present: dict[str, str]) -> None:
    for pattern in chain(*BREAKS.values()):
        names = fnmatch.filter(recorded, pattern)
        assert names, f"{pattern} matches no fact"
        assert [name for name in names if not any(incompatibilities({name: recorded[name]}, present))] == []


def test_only_the_previous_release_has_a_recorded_interface() -> None:
    assert [path.parent.name for path in RECORDED.glob("*/offer.txt")] == [PREVIOUS_RELEASE]


def test_recorded_public_interface_description_survives_formatting_and_parsing(present: dict[str, str]) -> None:
    assert parse_facts(format_facts(present)) == present


# The following tests check that the comparison detects incompatible changes.


def without(command: click.Command, name: str) -> list[click.Parameter]:
    return [param for param in command.params if param.name != name]


def with_default(command: click.Command, name: str, default: str) -> list[click.Parameter]:
    other = click.Option([f"--{name}"], type=next(one.type for one in command.params if one.name == name), default=default)
    return [*without(command, name), other]


@pytest.mark.parametrize(
    ("change", "sentence"),
    [
        (lambda command: without(command, "adopt"), "stackd apply --adopt is gone; it was: a flag"),
        (
            lambda command: with_default(command, "timeout", "5m"),
            "stackd apply --timeout, by default was '10m' and is '5m'",
        ),
        (
            lambda command: [*command.params, click.Option(["--reason"], required=True)],
            "stackd apply requires new items: reason",
        ),
    ],
)
def test_compatibility_check_reports_a_removed_changed_or_newly_required_cli_option(
    change: Callable[[click.Command], list[click.Parameter]], sentence: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    before = collect_facts(command_facts())
    apply = cli.get_command(click.Context(cli), "apply")
    assert apply is not None
    monkeypatch.setattr(apply, "params", change(apply))
    assert list(incompatibilities(before, collect_facts(command_facts()))) == [sentence]


FIELDS: list[Any] = [("id", str), ("slot", int), ("order", str, "stop-first")]


def record(*fields: Any, array_like: bool = True) -> type[Struct]:
    return defstruct("Run", fields, module="stackd.engine.state.model", array_like=array_like, kw_only=True)


def facts_of(kind: type[Struct]) -> dict[str, str]:
    records = RecordCollector()
    return collect_facts([*records.typed("a run", inspect.type_info(kind)), *records.facts()])


@pytest.mark.parametrize(
    ("fields", "sentences"),
    [
        ([*FIELDS[:1], ("place", int), *FIELDS[2:]], ["field 2 was 'slot' and is 'place'", "slot is gone"]),
        (
            [*FIELDS[:1], ("more", int, 0), *FIELDS[1:]],
            ["field 2 was 'slot' and is 'more'", "field 3 was 'order' and is 'slot'"],
        ),
        ([*FIELDS[:2], ("order", str, "start-first")], ["order, by default was \"'stop-first'\" and is \"'start-first'\""]),
        ([*FIELDS[:1], ("slot", str), *FIELDS[2:]], ["slot was 'int' and is 'str'"]),
        ([*FIELDS, ("more", int)], ["requires new items: more"]),
        ([*FIELDS, ("more", int, 0)], []),
    ],
)
def test_compatibility_check_reports_record_changes_except_an_appended_optional_field(
    fields: list[Any], sentences: list[str]
) -> None:
    report = "\n".join(incompatibilities(facts_of(record(*FIELDS)), facts_of(record(*fields))))
    assert [sentence for sentence in sentences if sentence not in report] == []
    assert bool(report) == bool(sentences)


def test_compatibility_check_reports_a_stack_file_key_that_accepts_fewer_types() -> None:
    def schema(*kinds: str) -> dict[str, Any]:
        return {"definitions": {}, "properties": {"replicas": {"type": list(kinds)}}}

    before, after = (collect_facts(stack_file_facts(schema(*kinds))) for kinds in (("integer", "string"), ("integer",)))
    assert list(incompatibilities(before, after)) == ["key replicas may be string is gone"]
