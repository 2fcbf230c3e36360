"""Finds the corpus through $CORPUS or next to the project. Without a corpus, no tests are collected here."""

from __future__ import annotations

import os
from pathlib import Path

DEFAULT_CORPUS = Path(__file__).parents[2].parent / "shared" / "corpus" / "dev"

collect_ignore_glob = [] if os.environ.get("CORPUS") or DEFAULT_CORPUS.is_dir() else ["test_*.py"]
