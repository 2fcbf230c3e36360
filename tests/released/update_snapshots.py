"""Print a snapshot after each step of an update, one a line in hexadecimal. The arguments are EXECUTOR ORDER IMAGE."""

import sys

from stackd.base.time import SECOND
from stackd.spec.stack import ContainerSpec, FailureAction, Healthcheck, TaskSpec, UpdateConfig, UpdateOrder
from tests.support.builders.engine import ToyCluster, settings


def print_snapshots(executor, order, image):
    update = UpdateConfig(order=UpdateOrder(order), monitor_ns=2 * SECOND, failure_action=FailureAction.ROLLBACK)
    cluster = ToyCluster(checked=False)
    cluster.describe_node(1, executors=(executor,))
    for name in ("v1", image):
        cluster.settle()
        container = ContainerSpec(image=name, healthcheck=Healthcheck(test=("CMD", "true")))
        cluster.run(TaskSpec(container=container), settings(3, update=update))
    while not cluster.health().converged:
        print(b"".join(cluster.store.freeze().chunks()).hex())
        while not cluster.round():
            pass


if __name__ == "__main__":
    print_snapshots(*sys.argv[1:])
