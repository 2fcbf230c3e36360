"""Keeps test and benchmark daemons from resolving image tags at a registry, unless a test opts in with its own registry."""

from __future__ import annotations

import os


def disable_tag_resolution() -> None:
    """Disable image tag resolution by default for all daemons that this process starts."""
    os.environ.setdefault("STACKD_RESOLVE_IMAGE", "never")
