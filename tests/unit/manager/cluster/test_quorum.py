"""A manager without a leader names the missing voters, and the services that stop for it."""

from stackd.api.cluster import QuorumResponse
from stackd.manager.cluster.quorum import describe_quorum
from stackd.raft.consensus import Member
from tests.support.builders.engine import ToyCluster, a_spec, settings


def test_only_voters_and_running_fenced_services_count():
    cluster = ToyCluster(3)
    fenced = a_spec(fence=True)
    cluster.deploy(("db", fenced, settings()), ("off", fenced, settings(replicas=0)), ("web", a_spec(), settings()))
    cluster.settle()
    members = [
        Member("node1", "", is_voter=True, is_leader=False, is_connected=True),
        Member("node2", "", is_voter=True, is_leader=False, is_connected=False),
        Member("node3", "", is_voter=False, is_leader=False, is_connected=False),
    ]
    missing = cluster.view.node_statuses.get("node2").description.hostname
    assert describe_quorum(cluster.view, members) == QuorumResponse(
        voters=2, unreachable=(missing,), fenced_services=("shop_db",)
    )
