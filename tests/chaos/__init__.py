"""Chaos runs: real clusters under injected faults. Each script exits with 1 if an invariant is violated."""

from tests.support.registry_isolation import ask_none_but_own

ask_none_but_own()
