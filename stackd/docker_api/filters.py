"""The `filters` parameter of Docker's list, event and prune requests.

An object must match every filter. It matches `label` if it has all the given labels, and any other filter if it matches one of
the values.
"""

from __future__ import annotations

import re
import warnings
from collections.abc import Callable, Mapping, Sequence
from datetime import datetime
from functools import lru_cache

import msgspec

from stackd.base.errors import StackdError
from stackd.base.time import SECOND, Instant
from stackd.docker_api.request import DockerApiRequest
from stackd.http.messages import HttpError
from stackd.spec.syntax import shorthand

PATTERN_OPERATORS_MAX = 3
"""Maximum number of repetitions, and of groups, in a filter's regular expression. Python's matcher backtracks, so more of them
could keep the leader busy for a long time.
"""

PATTERN_LENGTH_MAX = 256

_TIMESTAMP = re.compile(r"[0-9]{1,12}(\.[0-9]{1,9})?")
_REPEATED_GROUP = re.compile(r"\)[*+{]")


class Filters:
    """The parsed `filters` parameter of one request."""

    def __init__(self, request: DockerApiRequest, *known: str) -> None:
        """Parse the request's filters. `known` lists the valid filter names. Raises HttpError(400)."""
        decoded = decode_filters(request.query.get("filters") or "{}")
        for name in decoded:
            if name not in known:
                raise HttpError(400, f"invalid filter '{name}'")
        self._values = {name: values for name, values in decoded.items() if values}

    def __contains__(self, name: str) -> bool:
        return name in self._values

    def values(self, name: str) -> Sequence[str]:
        return self._values.get(name, ())

    def matches(self, name: str, test: Callable[[str], bool]) -> bool:
        """Return True if the filter is absent, or any of its values passes `test`."""
        return name not in self._values or any(test(value) for value in self._values[name])

    def matches_pattern(self, name: str, text: str) -> bool:
        """Return True if the filter is absent, or any of its values is `text` or a regular expression found in it. Raises
        HttpError(400) for an expression that is too complex.
        """
        return self.matches(name, lambda value: value == text or bool((found := _pattern(value)) and found.search(text)))

    def matches_labels(self, labels: Mapping[str, str], name: str = "label") -> bool:
        """Return True if `labels` has every `KEY` or `KEY=VALUE` of the filter. This is the rule for networks and events."""
        return all(has_label(labels, wanted) for wanted in self.values(name))

    def matches_swarm_labels(self, labels: Mapping[str, str], name: str = "label") -> bool:
        """Return True if `labels` has every label of the filter, where `KEY=` accepts any value. This is the rule for services,
        tasks, nodes, configs and secrets.
        """
        parts = (wanted.partition("=") for wanted in self.values(name))
        return all(key in labels and value in ("", labels[key]) for key, _, value in parts)


class PruneFilters:
    """The filters of a prune request, which select the unused objects to remove. `now` is the time that a duration in `until`
    counts back from. Raises HttpError(400).
    """

    def __init__(self, request: DockerApiRequest, now: Instant) -> None:
        self._filters = Filters(request, "label", "label!", "until")
        limits = self._filters.values("until")
        if len(limits) > 1:
            raise HttpError(400, "more than one until filter specified")
        self.until = _parse_until(limits[0], now) if limits else None

    def selects(self, labels: Mapping[str, str], created_at: Instant) -> bool:
        """Return True if a prune request should remove this object.

        As in Docker, the `label!` filter excludes an object only if it has all the listed labels.
        """
        filters = self._filters
        is_spared = "label!" in filters and filters.matches_labels(labels, "label!")
        return filters.matches_labels(labels) and not is_spared and (self.until is None or created_at <= self.until)


def has_label(labels: Mapping[str, str], wanted: str) -> bool:
    """Return True if the labels match `KEY` or `KEY=VALUE`."""
    key, equals, value = wanted.partition("=")
    return key in labels and (not equals or labels[key] == value)


def decode_filters(text: str) -> dict[str, list[str]]:
    """Decode the `filters` parameter. The Docker CLI encodes values as {"web": true}, and Docker's libraries as lists. As in
    Docker, a value counts even if it is mapped to false. Raises HttpError(400).
    """
    try:
        decoded = msgspec.json.decode(text, type=dict[str, dict[str, bool] | list[str] | None] | None)
    except (msgspec.MsgspecError, UnicodeError) as error:
        raise HttpError(400, f"invalid filters: {error}") from error
    return {name: list(values or ()) for name, values in (decoded or {}).items()}


@lru_cache(maxsize=64)
def _pattern(text: str) -> re.Pattern[str] | None:
    """Compile a filter's regular expression. Return None if it is invalid, in which case Docker matches nothing."""
    operators = max(sum(map(text.count, "*+?{")), text.count("("))
    if len(text) > PATTERN_LENGTH_MAX or operators > PATTERN_OPERATORS_MAX or _REPEATED_GROUP.search(text) or "(?x" in text:
        limits = f"use at most {PATTERN_OPERATORS_MAX} repetitions and groups, and repeat no group"
        raise HttpError(400, f"invalid filter: the regular expression is too complex: {limits}")
    try:
        with warnings.catch_warnings(action="ignore"):  # about syntax that later Python versions may read differently
            return re.compile(text)
    except re.error, OverflowError:
        return None


def _parse_until(text: str, now: Instant) -> Instant:
    """Parse Unix time in seconds, a duration before `now`, or an RFC 3339 time. Raises HttpError(400)."""
    if _TIMESTAMP.fullmatch(text):
        seconds, _, fraction = text.partition(".")
        return Instant(int(seconds) * SECOND + int(fraction.ljust(9, "0")))
    try:
        return Instant((now - shorthand.duration(text)) // SECOND * SECOND)  # Docker also rounds down
    except StackdError:
        pass
    try:
        return parse_time(text)
    except (ValueError, OverflowError) as error:
        hint = "use a duration such as 10m, or a timestamp such as 2026-01-31T12:00:00Z"
        raise HttpError(400, f'"{text}" is not a valid time: {hint}') from error


def parse_time(text: str) -> Instant:
    """Parse an RFC 3339 time, to the microsecond. Raises ValueError."""
    return Instant(round(datetime.fromisoformat(text).timestamp() * 1e6) * 1000)
