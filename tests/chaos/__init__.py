"""Chaos runs: real clusters under injected faults. Each script exits with 1 if an invariant is violated."""

from tests.support.registry_isolation import disable_tag_resolution

disable_tag_resolution()
