"""A database with `when_lost: restore` and a backup, for the tests in which its node leaves."""

import json


def run(node, *arguments):
    done = node.cli(*arguments)
    assert done.code == 0, f"{arguments}: {done.err}\n{node.report()}"
    return done


def deploy_database(cluster, home, directory):
    """Start the database on the node `home`, and back it up. Each of its starts adds a row."""
    manager = cluster[0]
    database = {
        "image": "any",
        "command": ["sh", "-c", "echo row >> /mnt/rows; exec sleep 100000"],
        "volumes": ["data:/mnt"],
        "stop_grace_period": "0s",
        "deploy": {"update_config": {"monitor": "100ms"}},
        "x-stackd": {"executor": "process", "volumes": {"when_lost": "restore"}},
    }
    (directory / "nas.env").write_text("RESTIC_PASSWORD=x")
    (directory / "shop.yaml").write_text(json.dumps({"services": {"db": database}, "volumes": {"data": {}}}))
    run(manager, "backup", "target", "add", "nas", directory / "nas", "--credentials", directory / "nas.env")
    (other,) = (node for node in cluster.nodes if node is not home)
    run(manager, "node", "update", "--availability", "pause", other.name)
    run(manager, "apply", "-f", directory / "shop.yaml")
    run(manager, "node", "update", "--availability", "active", other.name)
    run(manager, "volume", "backup", "shop_data")


def rows_on(node):
    return len((node.data / "process/volumes/shop_data/_data/rows").read_text().split())


def await_problem(manager, words):
    """Wait for the problem whose cause has these words, and return it."""

    def find():
        return next((problem for problem in manager.status().problems if words in f"{problem.what}: {problem.why}"), None)

    return manager.eventually(find, f"a problem says: {words}", 120)
