"""Daemons of tests and benchmarks ask no registry what the tags of images stand for, unless a test says so: there are none but
its own."""

from __future__ import annotations

import os


def ask_none_but_own() -> None:
    """For all daemons that this process starts."""
    os.environ.setdefault("STACKD_RESOLVE_IMAGE", "never")
