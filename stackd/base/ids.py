"""Object IDs in SwarmKit's format: 25 base-36 characters.

The caller passes in the random number generator, so that an orchestrator run can be reproduced from a seed, including its IDs.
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

COMMIT_DIGITS = 12
"""Length of an abbreviated git commit ID. `AppliedCommit` stores IDs of this length, so it is part of a stored format."""

_ALPHABET = "0123456789abcdefghijklmnopqrstuvwxyz"
_PAIRS = [first + second for first in _ALPHABET for second in _ALPHABET]
_LOWER = len(_PAIRS) ** 6


class Entropy(Protocol):
    """A source of random bits, such as `random.Random`, `random.SystemRandom` or a recorded sequence."""

    def getrandbits(self, k: int, /) -> int: ...


def new_id(entropy: Entropy) -> str:
    """Return a random object ID in SwarmKit's format of 25 base-36 characters.

    It is made of 17 random bytes with the top bit set, written as 27 digits, of which the first and last are dropped.
    """
    upper, lower = divmod((entropy.getrandbits(136) | (1 << 135)) // 36, _LOWER)  # two smaller numbers divide faster
    digits = ""
    for number, pairs in ((lower, 6), (upper, 7)):
        for _ in range(pairs):
            number, pair = divmod(number, len(_PAIRS))
            digits = _PAIRS[pair] + digits
    return digits[1:]
