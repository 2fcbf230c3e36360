"""Tests of feature levels: finding the level that a record requires, and downgrading records for older managers."""

import enum
from typing import Annotated, ClassVar

from stackd.base.levels import LevelRequirement, downgrade, members_since, required_level, since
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


def test_record_without_newer_fields_requires_feature_level_1():
    whole = Whole(first=PLAIN, others=(PLAIN,), size=7)
    assert required_level(whole) == LevelRequirement(1)
    assert downgrade(whole, 1) is whole


def test_required_level_finds_newer_fields_in_nested_records():
    assert required_level(Whole(first=RED)) == LevelRequirement(2, "colour")
    assert required_level(Whole(first=PLAIN, others=(PLAIN, RED))) == LevelRequirement(2, "colour")
    assert required_level(Whole(first=PLAIN, spare=RED)) == LevelRequirement(2, "colour")
    assert required_level(Whole(first=PLAIN, named=(("a", RED),))) == LevelRequirement(2, "colour")
    assert required_level(Whole(first=RED, weight=1)) == LevelRequirement(3, "weight")
    assert required_level(Novelty()) == LevelRequirement(3)
    assert required_level(Keeper(kept=Novelty())) == LevelRequirement(3)


def test_downgrade_resets_fields_above_the_target_feature_level():
    whole = Whole(first=RED, others=(PLAIN, RED), spare=RED, named=(("a", RED),), size=7, weight=9)
    bare = Part(name="red")
    assert downgrade(whole, 1) == Whole(first=bare, others=(PLAIN, bare), spare=bare, named=(("a", bare),), size=7)
    assert downgrade(whole, 2) == Whole(first=RED, others=(PLAIN, RED), spare=RED, named=(("a", RED),), size=7)
    assert downgrade(whole, 3) is whole


def test_newer_enum_member_raises_the_required_feature_level_and_is_not_reset_by_downgrade():
    spiky = Shaped(shapes=(Shape.ROUND, Shape.SPIKY))
    assert required_level(spiky) == LevelRequirement(3, "spiky")
    assert required_level(Shaped(shapes=(Shape.ROUND,))) == LevelRequirement(1)
    assert downgrade(spiky, 1) is spiky
