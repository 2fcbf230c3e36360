"""Benchmarks: scripts that print one JSON object per figure. They build their clusters with `tests.support`."""

from tests.support.registry_isolation import ask_none_but_own

ask_none_but_own()
