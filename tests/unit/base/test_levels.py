"""Tests of feature levels: finding the level that a record requires, and downgrading records for older managers."""

import enum
from typing import Annotated, ClassVar

from stackd.base.levels import LevelRequirement, downgrade, members_since, note_since, required_level, since, without_notes
from stackd.base.records import Record


class Shape(enum.StrEnum):
    ROUND = "round"
    SPIKY = "spiky"


members_since(3, Shape.SPIKY)


class Shaped(Record):
    shapes: tuple[Shape, ...] = ()


class Part(Record):
    name: str
    colour: Annotated[str, since(2)] = ""
    is_noted: Annotated[bool, note_since(3)] = False


class Whole(Record):
    first: Part
    others: tuple[Part, ...] = ()
    spare: Part | None = None
    named: tuple[tuple[str, Part], ...] = ()
    size: int = 0
    weight: Annotated[int, since(3)] = 0


class Novelty(Record):
    needs_level: ClassVar[int] = 3

    name: str = ""


class Keeper(Record):
    kept: Novelty | None = None


PLAIN = Part(name="plain")
RED = Part(name="red", colour="red")


def test_record_that_sets_no_newer_field_is_readable_at_the_first_data_format_version():
    whole = Whole(first=PLAIN, others=(PLAIN,), size=7)
    assert required_level(whole) == LevelRequirement(1)
    assert downgrade(whole, 1) is whole


def test_newer_field_in_a_nested_record_raises_the_data_format_version_needed_to_read_it():
    assert required_level(Whole(first=RED)) == LevelRequirement(2, "colour")
    assert required_level(Whole(first=PLAIN, others=(PLAIN, RED))) == LevelRequirement(2, "colour")
    assert required_level(Whole(first=PLAIN, spare=RED)) == LevelRequirement(2, "colour")
    assert required_level(Whole(first=PLAIN, named=(("a", RED),))) == LevelRequirement(2, "colour")
    assert required_level(Whole(first=RED, weight=1)) == LevelRequirement(3, "weight")
    assert required_level(Novelty()) == LevelRequirement(3)
    assert required_level(Keeper(kept=Novelty())) == LevelRequirement(3)


def test_downgrading_a_record_resets_fields_newer_than_the_target_data_format_version():
    whole = Whole(first=RED, others=(PLAIN, RED), spare=RED, named=(("a", RED),), size=7, weight=9)
    bare = Part(name="red")
    assert downgrade(whole, 1) == Whole(first=bare, others=(PLAIN, bare), spare=bare, named=(("a", bare),), size=7)
    assert downgrade(whole, 2) == Whole(first=RED, others=(PLAIN, RED), spare=RED, named=(("a", RED),), size=7)
    assert downgrade(whole, 3) is whole


def test_newer_enum_member_requires_a_newer_data_format_and_is_kept_when_downgrading_the_record():
    spiky = Shaped(shapes=(Shape.ROUND, Shape.SPIKY))
    assert required_level(spiky) == LevelRequirement(3, "spiky")
    assert required_level(Shaped(shapes=(Shape.ROUND,))) == LevelRequirement(1)
    assert downgrade(spiky, 1) is spiky


def test_notes_are_removed_at_any_depth_and_other_new_fields_stay():
    noted = Whole(first=PLAIN, others=(Part(name="red", colour="red", is_noted=True),), weight=1)
    assert without_notes(noted) == without_notes(noted, above=2) == Whole(first=PLAIN, others=(RED,), weight=1)
    assert without_notes(noted, above=3) == noted
    assert downgrade(noted, 2) == Whole(first=PLAIN, others=(RED,))
