"""Helpers that `test_plan.py` shares with other tests."""

from __future__ import annotations

from stackd.security.keys import KEY_BYTES, RootKey

KEY = RootKey(bytes(KEY_BYTES))
