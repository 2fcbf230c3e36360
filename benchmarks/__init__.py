"""Benchmarks: scripts that print one JSON object per figure. They build their clusters with `tests.support`."""

from tests.support.registry_isolation import disable_tag_resolution

disable_tag_resolution()
