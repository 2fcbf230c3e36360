"""Every addition to the stored state since the previous release declares a higher feature level, so managers don't diverge."""

from __future__ import annotations

import enum
import re
from typing import Annotated, Any

import pytest
from msgspec import structs

from stackd import __version__
from stackd.base.levels import _MEMBER_LEVELS, FEATURE_LEVEL, OLDEST_LEVEL, _newer_fields, since, types_in
from stackd.base.records import Record
from stackd.engine.state.model import Row
from tests.released.facts import parse_facts
from tests.released.offer_records import CALLED
from tests.released.releases import PREVIOUS_RELEASE, PROJECT, RECORDED, RELEASES, recorded_level

pytestmark = pytest.mark.quick

PREVIOUS_LEVEL = recorded_level(PREVIOUS_RELEASE)


def stored_types() -> set[Any]:
    """Return every record type and enum that occurs in the replicated state."""
    found: set[Any] = set()
    left = list(types_in(Row))
    while left:
        kind = left.pop()
        if kind not in found:
            found.add(kind)
            fields = structs.fields(kind) if issubclass(kind, Record) else ()
            left += [inner for field in fields for inner in types_in(field.type)]
    return found


def recorded_name(kind: type) -> str:
    name = f"{kind.__module__.split('.')[1]}.{kind.__name__}"
    return CALLED.get(name, name)


def unmarked_additions(kinds) -> list[str]:
    """Return what the types have gained since the previous release without declaring a higher feature level."""
    before = parse_facts((RECORDED / PREVIOUS_RELEASE / "offer.txt").read_text())
    unmarked, rows, released = [], types_in(Row), PREVIOUS_LEVEL
    for kind in kinds:
        prefixes = (f"{recorded_name(kind)}.", f"{recorded_name(kind)} ")
        is_known = any(name.startswith(prefixes) for name in before)
        if issubclass(kind, enum.Enum):
            new = [word for word in kind if is_known and f"{recorded_name(kind)} {word.value}" not in before]
            unmarked += [f"the enum value {word!r}" for word in new if _MEMBER_LEVELS.get(word, 1) <= released]
        elif not is_known:
            unmarked += [f"the record {recorded_name(kind)}"] if kind in rows and kind.needs_level <= released else []
        else:
            levels = {field.name: field.level for field in _newer_fields(kind)}
            new = [field.name for field in structs.fields(kind) if f"{recorded_name(kind)}.{field.name}" not in before]
            unmarked += [f"the field {recorded_name(kind)}.{name}" for name in new if levels.get(name, 1) <= released]
    return sorted(unmarked)


def test_stored_records_fields_and_enum_values_added_since_the_previous_release_declare_a_feature_level() -> None:
    advice = f"declare a feature level above {PREVIOUS_LEVEL}, as described in stackd/base/levels.py"
    assert unmarked_additions(stored_types()) == [], advice


def test_a_cluster_rolls_from_the_level_of_the_previous_release() -> None:
    assert OLDEST_LEVEL == PREVIOUS_LEVEL


def test_every_release_has_a_level_of_its_own_by_which_sources_notice_that_files_may_read_differently() -> None:
    assert FEATURE_LEVEL > PREVIOUS_LEVEL, "raise FEATURE_LEVEL, or the upgrade takes no baseline, and may change stacks"


def test_a_new_field_at_the_level_of_the_previous_release_is_refused() -> None:
    def refusals(level):
        annotations = {"added": Annotated[bool, since(level)]}
        body = {"__module__": "stackd.engine.state.model", "__annotations__": annotations, "added": False}
        kind = type(Record)("Task", (Record,), body)
        return unmarked_additions([kind])

    assert refusals(PREVIOUS_LEVEL) == ["the field engine.Task.added"]
    assert refusals(PREVIOUS_LEVEL + 1) == []


def test_the_newest_version_in_the_changelog_is_recorded_once_development_goes_on() -> None:
    released = re.findall(r"^## (\d+\.\d+\.\d+)$", (PROJECT / "CHANGELOG.md").read_text(), re.MULTILINE)
    newest_earlier = next(version for version in released if version != __version__)
    page = (PROJECT / "docs/reference/compatibility.md").read_text()
    assert f"| {newest_earlier} |" in page, "run `make release-record`, or new fields could take a released feature level"


def test_stored_type_discovery_finds_nested_records_and_enums() -> None:
    names = {recorded_name(kind) for kind in stored_types()}
    assert {"engine.Task", "engine.Volume", "spec.TaskSpec", "engine.NodeState", "spec.WhenLost"} <= names


def test_compatibility_page_lists_every_recorded_release_with_its_feature_level() -> None:
    page = (PROJECT / "docs/reference/compatibility.md").read_text()
    listed = re.findall(r"^\|.* `([0-9a-f]{7})` \| (\d+) \|$", page, re.MULTILINE)
    assert {commit: int(level) for commit, level in listed} == {commit: recorded_level(commit) for commit in RELEASES}
