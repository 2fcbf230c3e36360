"""The simulated source detects the removal of one of its stacks without a commit or an approval."""

from __future__ import annotations

import asyncio

from stackd.engine.admit.inputs import DeployCommit, RemoveStack
from stackd.engine.state.values import SYSTEM, Principal, PrincipalKind
from tests.support.simulator.cluster import SimulatedCluster
from tests.support.simulator.loop import run
from tests.support.simulator.source import NAME, SimulatedSource

SOURCE = Principal(kind=PrincipalKind.SOURCE, name=NAME)
PRUNE = DeployCommit(label="later", source=NAME, stacks=(), principal=SOURCE, prune=("infra",))
BY_HAND = RemoveStack(name="infra", principal=SYSTEM, override=True)


async def findings_after(command: DeployCommit | RemoveStack) -> list[str]:
    """Deploy one stack from the source, submit `command` directly, and return the violations."""
    async with SimulatedCluster(1, nodes=1).running() as cluster:
        source = SimulatedSource(cluster)
        await source.finish()
        await cluster.submit(command)
        await asyncio.sleep(1)
        found, cluster.checker.findings = cluster.checker.findings, []
        return found


def test_git_source_simulation_reports_a_stack_pruned_without_a_commit_or_approval() -> None:
    assert run(findings_after(PRUNE)) == ["stack infra was removed without a commit or an approval"]


def test_git_source_simulation_does_not_report_a_manual_stack_removal_as_a_violation() -> None:
    assert run(findings_after(BY_HAND)) == []
