"""Helpers that `test_revision_results.py` shares with other tests."""

from __future__ import annotations

from tests.support.builders.dependencies import COMPLETED, JOB, a_job_spec, after
from tests.support.builders.engine import ENDING, a_spec, settings
from tests.unit.engine.releases.revert_support import results


def states(cluster):
    return [state for _, state, _ in results(cluster)]


def release(cluster, label, version, *, migration=ENDING, proxy="p1", **fields):
    """Deploy a commit with a migration job, a service that waits for it and an independent one, and let it take its course."""
    cluster.deploy(
        ("migrate", a_job_spec(version, migration), JOB),
        ("web", a_spec(version), after("migrate", COMPLETED)),
        ("proxy", a_spec(proxy), settings()),
        source="infra",
        label=label,
        **fields,
    )
    cluster.rounds(25)
