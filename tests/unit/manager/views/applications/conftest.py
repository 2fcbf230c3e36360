"""Commands wait in virtual time."""

import pytest

from tests.explore import virtual_cli


@pytest.fixture(autouse=True)
def _virtual_commands(monkeypatch):
    for name, value in virtual_cli.REPLACEMENTS.items():
        monkeypatch.setattr(name, value)
