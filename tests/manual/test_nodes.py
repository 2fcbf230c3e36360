"""Draining, labelling, promoting, removing and renumbering nodes."""

import re

from tests.integration.daemon.address_changes_support import move
from tests.manual.machines import deploy_shop, operator_of, start_daemon, task_ids
from tests.manual.pages import Page
from tests.support.hosts.namespaces import NET

PAGE = Page("operations/nodes.md")


@PAGE.followed(
    "List the nodes",
    "Drain a node for maintenance",
    "Label a node",
    "Promote or demote a node",
    "Rebalance tasks",
    "Remove a node",
)
def test_tasks_follow_each_change_of_a_node(tmp_path):
    def until_tasks_on(*names):
        user.until(lambda: {task.node for task in user.manager.running_tasks()} == set(names), f"tasks run on {names}")

    with operator_of(tmp_path, 3, managers=3) as user:
        listing = PAGE["List the nodes"]
        user.follow(listing, varying=re.findall(r"\b\w{12}\b|\d+\.\d+\.\d+|Leader|Reachable", listing.source))
        deploy_shop(user, deploy={"replicas": 3})
        user.follow(PAGE["Drain a node for maintenance"])
        assert "node3" not in {task.node for task in user.manager.running_tasks()}
        user.follow(PAGE["Rebalance tasks"])
        until_tasks_on("node1", "node2", "node3")

        user.follow(PAGE["Label a node"])
        user.type(f"stackd service update --constraint-add '{PAGE.quoted('node.labels')}' shop_web")
        until_tasks_on("node3")
        tasks = task_ids(user)
        for command, managers in ((1, 2), (0, 3)):
            user.follow(PAGE["Promote or demote a node"], command)
            user.cluster.until_ready(managers)
        assert task_ids(user) == tasks

        user.cluster[2].clear()
        user.until(lambda: user.manager.nodes()["node3"].state == "down", "node3 is down")
        user.follow(PAGE["Remove a node", 1])
        user.follow(PAGE["Label a node"], words={"node3": "node2"})
        until_tasks_on("node2")
        user.follow(PAGE["Label a node"], words={"node3": "node1"})
        user.follow(PAGE["Remove a node"], on=user.cluster[1])
        until_tasks_on("node1")
        assert list(user.manager.nodes()) == ["node1"]


@PAGE.followed("When a host gets another address")
def test_one_manager_and_then_all_hosts_get_other_addresses(tmp_path):
    one, everyone = (PAGE["When a host gets another address", number] for number in (0, 1))
    with operator_of(tmp_path, 4, managers=3) as user:
        user.type("stackd cluster ca user ann --role viewer --out ann.json")
        user.cluster[1].stop()
        move(user.cluster[1], f"{NET}.7")
        user.follow(one, on=user.cluster[1])
        user.until(lambda: user.manager.nodes()["node2"].manager_address == f"{NET}.7:2377", "the others know the address")
        user.cluster.until_ready(3)

        addresses = {node: f"10.1.0.{number}" for number, node in enumerate(user.cluster.nodes, 1)}
        for node, address in addresses.items():
            node.kill()
            move(node, address)
        *managers, worker = addresses
        for node in managers:
            start_daemon(node, user.reworded(everyone.command(0), {"10.1.0.1": addresses[node], addresses[node]: "10.1.0.1"}))
        start_daemon(worker, everyone.command(1))
        wanted = {f"{addresses[node]}:2377" for node in managers}
        user.until(lambda: wanted <= {node.manager_address for node in user.manager.nodes().values()}, "all addresses are new")
        user.cluster.until_ready(3)
        assert "node4" in user.type(f"stackd node ls --context ./ann.json {PAGE.quoted('--host')}", on=worker)
