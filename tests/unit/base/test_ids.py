"""Tests of ID generation."""

from __future__ import annotations

import random
import re

from stackd.base.ids import new_id


def test_new_id_returns_unique_25_character_base_36_ids() -> None:
    entropy = random.Random(1)
    made = {new_id(entropy) for _ in range(100_000)}
    assert len(made) == 100_000
    assert all(re.fullmatch(r"[0-9a-z]{25}", one) for one in made)
