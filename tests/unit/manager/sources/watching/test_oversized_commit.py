"""A commit whose changes don't fit into one Raft log entry."""

from __future__ import annotations

import pytest

from stackd.base.errors import StackdError
from stackd.manager.sources.deciding import commit_size
from stackd.manager.sources.deciding.deployer import SourceDeployer
from stackd.manager.sources.options import SyncOptions
from tests.support.builders.sources import a_snapshot
from tests.unit.manager.sources.watching.test_watcher import poll_again, run_scenario

NAMES = [f"app{number}" for number in range(200)]


@pytest.fixture
def decided(monkeypatch) -> list[str]:
    """Lower the limit, and return the labels of the commits that are decided about."""
    monkeypatch.setattr("stackd.raft.entry.MAX_ENTRY_BYTES", 16_000)
    monkeypatch.setattr(commit_size, "MAX_ENTRY_BYTES", 16_000)
    labels, decide = [], SourceDeployer.decide

    def counted(self, commit, *more):
        labels.append(commit.snapshot.label)
        return decide(self, commit, *more)

    monkeypatch.setattr(SourceDeployer, "decide", counted)
    return labels


def test_large_commit_that_fits_is_deployed_after_its_trial(monkeypatch) -> None:
    monkeypatch.setattr(commit_size, "TRIAL_FROM_SERVICES", 1)

    async def scenario(provider, cluster, watcher) -> None:
        assert len(cluster.manager.view.stacks) == len(NAMES)

    run_scenario(a_snapshot(*NAMES), scenario)


@pytest.mark.parametrize("is_tried", [True, False])
def test_oversized_commit_is_refused_once_and_the_next_one_is_deployed(decided, monkeypatch, is_tried: bool) -> None:
    monkeypatch.setattr(commit_size, "TRIAL_FROM_SERVICES", 10 if is_tried else 1000)

    async def scenario(provider, cluster, watcher) -> None:
        view = cluster.manager.view
        stored = len(view.manifests)
        await poll_again(provider, a_snapshot("a", *NAMES, label="huge"))
        with pytest.raises(StackdError, match="16000") as refused:
            await watcher.sync_now()
        assert refused.value.code == cluster.reports[-1].error_code == "raft.entry.too_large"
        assert refused.value.hint in cluster.reports[-1].error
        assert decided.count("huge") == 1
        if is_tried:
            assert (len(view.manifests), "in parts" in refused.value.hint) == (stored, True)

        with pytest.raises(StackdError, match="16000"):
            await watcher.sync_now(SyncOptions(approve_prune=True))
        assert decided.count("huge") == 2

        await poll_again(provider, a_snapshot("a", "b", label="small"))
        assert (cluster.reports[-1].error, len(view.stacks)) == ("", 2)

    run_scenario(a_snapshot("a"), scenario)
