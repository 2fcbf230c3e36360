from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.hosts.overlay_testbed import OverlayTestbed


@pytest.fixture
def testbed(tmp_path: Path) -> Iterator[OverlayTestbed]:
    made = OverlayTestbed(tmp_path)
    yield made
    made.close()
    assert not [name for name in ("one", "two") if made.directory(name).exists()]
