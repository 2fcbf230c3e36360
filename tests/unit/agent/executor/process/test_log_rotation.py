"""Readers of a log whose rotation takes its steps between theirs."""

from __future__ import annotations

import random
from pathlib import Path

import pytest

from stackd.agent.executor.process.logs import _RotatingLogReader

LINES = 12


def rotations(folder: Path, files: int):
    """Write one line to each file, and pause after every rename."""
    for line in range(LINES):
        for number in range(min(files - 1, line), 0, -1):
            (folder / (f"log.{number - 1}" if number > 1 else "log")).replace(folder / f"log.{number}")
            yield
        (folder / "new").write_text(f"1 o {line}\n")
        (folder / "new").replace(folder / "log")
        yield


@pytest.mark.parametrize("files", [1, 3, LINES])
@pytest.mark.parametrize("seed", range(10))
def test_follower_repeats_no_line_and_misses_only_deleted_ones(tmp_path, monkeypatch, files: int, seed: int) -> None:
    writer, chance, open_file = rotations(tmp_path, files), random.Random(seed), Path.open

    def open_late(path, *arguments, **options):
        while path.name != "new" and chance.random() < 0.6:
            next(writer, None)
        return open_file(path, *arguments, **options)

    monkeypatch.setattr(Path, "open", open_late)
    reader = _RotatingLogReader(tmp_path)
    seen = [int(one.line) for _ in range(150) for block in reader.blocks(0) for one in block]
    reader.close()
    assert seen == sorted(set(seen))
    assert seen[-files:] == list(range(LINES))[-files:]
