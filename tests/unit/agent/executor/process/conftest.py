import os

import pytest

from stackd.agent.executor.process.plan import masked_paths


@pytest.fixture(autouse=True)
def readable_password_files(monkeypatch):
    """Let a normal user plan an isolated task. Only a daemon that runs as root does that, so it reads the shadow files."""
    monkeypatch.setattr(masked_paths, "_PASSWORDS", tuple(path for path in masked_paths._PASSWORDS if os.access(path, os.R_OK)))
