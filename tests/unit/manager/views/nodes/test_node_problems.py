"""The first remedy for a down node fits what has happened to its host."""

from stackd.engine.admit.inputs import RegisterNode
from stackd.manager.views.nodes.problems import node_problems
from tests.support.builders.engine import ToyCluster, a_description, a_node


def hint(cluster):
    (problem,) = node_problems(cluster.view)
    return problem.next


def test_a_down_node_is_to_be_restarted_until_its_host_joins_as_a_new_node():
    cluster = ToyCluster(2)
    cluster.crash(2)
    assert hint(cluster) == "run `sudo systemctl restart stackd` on host2"

    rejoined = a_node(3)
    cluster.submit(RegisterNode(id=rejoined.id, description=a_description(2), node=rejoined))
    assert hint(cluster) == "if it is gone for good, run `stackd node rm node2`"
