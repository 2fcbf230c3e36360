"""Helpers that `test_corpus.py` shares with other tests."""

from __future__ import annotations

import os
from pathlib import Path

from tests.support.stack_files.official_client import (
    Comparison,
)

DEFAULT_CORPUS = Path(__file__).parents[2].parent / "shared" / "corpus" / "dev"
CORPUS = Path(os.environ.get("CORPUS") or DEFAULT_CORPUS)


def folders() -> list[Path]:
    return sorted(path.parent for path in CORPUS.glob("*/stack.yml"))


def show(title: str, comparison: Comparison) -> None:
    agreed, newer, refused = len(comparison.agreed), len(comparison.newer), len(comparison.refused_by_both)
    print(f"\n{title}: {agreed} agree, {refused} are refused by both, {newer} only the newer specification allows,", end=" ")
    print(f"{len(comparison.differing)} differ")
    for name, lines in comparison.differing.items():
        print(f"  {name}")
        print("\n".join(f"    {line}" for line in lines))
