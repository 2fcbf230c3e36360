"""Identifiers: 25 characters of base 36, as SwarmKit makes them.

Randomness is handed in as an `Entropy`, so decisions stay reproducible from a seed.
"""

from __future__ import annotations

from typing import NewType, Protocol

NodeId = NewType("NodeId", str)
ServiceId = NewType("ServiceId", str)
TaskId = NewType("TaskId", str)
SpecDigest = NewType("SpecDigest", str)
BlobDigest = NewType("BlobDigest", str)
RevisionId = NewType("RevisionId", str)
NetworkId = NewType("NetworkId", str)
ManifestDigest = NewType("ManifestDigest", str)

_ALPHABET = "0123456789abcdefghijklmnopqrstuvwxyz"
_PAIRS = [first + second for first in _ALPHABET for second in _ALPHABET]
_LOWER = len(_PAIRS) ** 6


class Entropy(Protocol):
    """A source of random bits: `random.Random`, `random.SystemRandom` and a recorded list all fit."""

    def getrandbits(self, k: int, /) -> int: ...


def new_id(entropy: Entropy) -> str:
    """A fresh identifier: 17 random bytes with the top bit set, which are 27 digits, without the first and the last one."""
    upper, lower = divmod((entropy.getrandbits(136) | (1 << 135)) // 36, _LOWER)  # short numbers are divided faster
    digits = ""
    for number, pairs in ((lower, 6), (upper, 7)):
        for _ in range(pairs):
            number, pair = divmod(number, len(_PAIRS))
            digits = _PAIRS[pair] + digits
    return digits[1:]
