"""Limits the ended containers that a node keeps, and the size of its report. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping

from stackd.base.time import Instant
from stackd.engine.state.values.layers import KEEP_TIME, LayerReport

MAX_PER_SERVICE = 10
MAX_PER_NODE = 100


def surplus(layers: Iterable[LayerReport], now: Instant, held_until: Mapping[str, Instant] = {}) -> list[str]:
    """Return the names of the ended containers that are too old or too many.

    Those that served longest stay, so that a crash loop can't displace the one with a month's data. But one whose
    data is all in a later container goes first. The age of one that was held counts from `held_until`.
    """
    ended = [layer for layer in layers if layer.ended_at]
    young = (layer for layer in ended if now - max(layer.ended_at, held_until.get(layer.name, 0)) < KEEP_TIME)
    kept = {layer.name for layer in _within_limits(sorted(young, key=_rank))}
    return [layer.name for layer in ended if layer.name not in kept]


def _rank(layer: LayerReport) -> tuple[bool, int]:
    recognized = [folder for folder in layer.folders if folder.has_database or folder.has_uploads]
    return bool(recognized) and all(folder.is_copied for folder in recognized), -layer.served_ns


def to_report(layers: Iterable[LayerReport]) -> tuple[LayerReport, ...]:
    """Return the layers with data: all that have ended, and as many running ones as could be kept."""
    found = sorted((layer for layer in layers if layer.folders), key=lambda layer: (layer.ready_at, layer.name))
    running = _within_limits(layer for layer in found if not layer.ended_at)
    return (*(layer for layer in found if layer.ended_at), *running)


def _within_limits(layers: Iterable[LayerReport]) -> list[LayerReport]:
    """Return the first layers of each service. The services take turns, so that none displaces all of another's."""
    counts = Counter[str]()
    turns = []
    for layer in layers:
        counts[layer.service] += 1
        if counts[layer.service] <= MAX_PER_SERVICE:
            turns.append((counts[layer.service], layer))
    turns.sort(key=lambda turn: turn[0])
    return [layer for _, layer in turns[:MAX_PER_NODE]]
