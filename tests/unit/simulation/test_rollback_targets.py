"""The simulator notices a release that becomes a rollback target without its replicas."""

from types import SimpleNamespace

from msgspec.structs import replace

from stackd.engine.state.values import RevisionState
from tests.support.builders.engine import ToyCluster, a_spec, settings
from tests.support.simulator.rollback_targets import RollbackTargets


def test_release_may_converge_only_with_all_its_replicas():
    cluster, findings = ToyCluster(), []
    cluster.run(a_spec(), settings(2))
    past, check = cluster.store.freeze().view, RollbackTargets(findings.append)
    changes = SimpleNamespace(puts=[replace(past.stored_releases("shop")[0], state=RevisionState.CONVERGED)])
    cluster.settle()
    check.observe(past, cluster.view, changes)
    assert not findings
    check.observe(past, past, changes)
    assert findings == ["release shop/1 has converged, but shop_web has 0 of 2 replicas of its version"]
