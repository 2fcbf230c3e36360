"""Keeps the commands that run inside the tests' process from taking stackd's own repository for a user's checkout."""

from __future__ import annotations

from pathlib import Path

from stackd.cli import checkout_sources

_ROOT = Path(__file__).resolve().parents[2]


def hide_own_checkout() -> None:
    """Make the tests behave alike in a clone and in an unpacked archive. The checkouts that they create are still found."""
    is_checkout = checkout_sources._is_checkout
    checkout_sources._is_checkout = lambda folder: folder != _ROOT and is_checkout(folder)
