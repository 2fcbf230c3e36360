"""Seeded histories of one service, and the differences from Compose that the manual allows. No I/O."""

from __future__ import annotations

import enum
import random
from typing import NamedTuple

STEPS = 5


class Kind(enum.StrEnum):
    """The files that a program writes, each with the pattern of its path."""

    DATABASE = "app/data/shop.db"
    UPLOAD = "app/uploads/{}.png"
    OTHER = "app/notes/{}.json"
    TEMPORARY = "tmp/{}.txt"
    PID = "app/server.pid"
    IN_ANONYMOUS_VOLUME = "var/lib/store/{}.txt"
    IN_NAMED_VOLUME = "srv/store/{}.txt"


DATA = {Kind.DATABASE, Kind.UPLOAD}


class Event(enum.StrEnum):
    KILL = enum.auto()
    CRASH = enum.auto()
    """The program exits with an error by itself."""
    REBOOT = enum.auto()
    RESTART = enum.auto()
    STOP_AND_START = enum.auto()
    VARIABLE = enum.auto()
    IMAGE = enum.auto()


RELEASES = {Event.VARIABLE, Event.IMAGE}


class Answer(enum.StrEnum):
    """What the user does if stackd asks."""

    WITHDRAW = enum.auto()
    DISPOSABLE = enum.auto()
    VOLUME = enum.auto()


class Step(NamedTuple):
    writes: tuple[Kind, ...]
    event: Event
    answer: Answer


class History(NamedTuple):
    """`restart` is the value of that key, or "" for a file with Swarm's `restart_policy`."""

    name: str
    restart: str
    is_compose_dialect: bool
    has_port: bool
    starts_first: bool
    has_anonymous_volume: bool
    has_named_volume: bool
    steps: tuple[Step, ...]


def histories_of(seed: int, count: int) -> list[History]:
    """Return histories that can share a server, because they all reboot at the same step."""
    chance = random.Random(seed)
    reboot = chance.randrange(STEPS)
    return [_history(f"h{seed}-{number}", chance, reboot) for number in range(count)]


def _history(name: str, chance: random.Random, reboot: int) -> History:
    has_anonymous_volume = chance.random() < 0.4
    has_named_volume = chance.random() < 0.3
    kinds = [Kind.OTHER, Kind.TEMPORARY, Kind.PID]
    kinds += [kind for kind in sorted(DATA) if chance.random() < 0.5]
    kinds += [Kind.IN_ANONYMOUS_VOLUME] * has_anonymous_volume
    kinds += [Kind.IN_NAMED_VOLUME] * has_named_volume
    events = [event for event in Event if event is not Event.REBOOT]
    steps = []
    for number in range(STEPS):
        writes = tuple(kind for kind in kinds if chance.random() < 0.45)
        event = Event.REBOOT if number == reboot else chance.choice(events)
        steps.append(Step(writes, event, chance.choice(list(Answer))))
    return History(
        name=name,
        restart=chance.choice(["always", "unless-stopped", ""]),
        is_compose_dialect=chance.random() < 0.3,
        has_port=chance.random() < 0.7,
        starts_first=chance.random() < 0.3,
        has_anonymous_volume=has_anonymous_volume,
        has_named_volume=has_named_volume,
        steps=tuple(steps),
    )


class Situation(NamedTuple):
    """An event, and what was in the container before it. `has_just_restarted` means that no other event lay between."""

    history: History
    event: Event
    has_data: bool
    has_other_files: bool
    has_just_restarted: bool


class Difference(NamedTuple):
    """A row of the manual's table: its first cell, and the kinds of files that stackd doesn't keep."""

    row: str
    gone: frozenset[Kind]


_ALL_BUT_DATA = frozenset({Kind.OTHER, Kind.TEMPORARY})
PID_FILES = Difference("Any restart", frozenset({Kind.PID}))
NEW_CONTAINER = Difference("A restart of a service that doesn't keep its container", _ALL_BUT_DATA)
NOTHING_FOUND = Difference("`stackd restart` with `start-first`, if the scan finds nothing", _ALL_BUT_DATA)
FAILED_RESTART = Difference("A failed restart, an unhealthy task or a full disk", frozenset({Kind.TEMPORARY}))
FAILED_WITH_NOTHING_FOUND = Difference("The same, if the scan finds nothing", _ALL_BUT_DATA)
DIFFERENCES = (PID_FILES, NEW_CONTAINER, NOTHING_FOUND, FAILED_RESTART, FAILED_WITH_NOTHING_FOUND)


def differences_in(situation: Situation) -> list[Difference]:
    """Return the rows of the manual's table that apply. A release has none, since Compose replaces the container too."""
    history = situation.history
    if situation.event in RELEASES:
        return []
    is_found = situation.has_data or situation.has_other_files
    rows = [PID_FILES]
    if not (history.restart or history.is_compose_dialect or situation.has_data):
        rows.append(NEW_CONTAINER)
    if situation.event is Event.RESTART and history.starts_first and not is_found:
        rows.append(NOTHING_FOUND)
    if situation.event is Event.CRASH and situation.has_just_restarted and not history.has_port:
        rows.append(FAILED_RESTART if is_found else FAILED_WITH_NOTHING_FOUND)
    return rows
