"""Helpers that `test_rebuilt_data.py` shares with other tests."""

import json


def a_stack(settings, *mounts, first="true"):
    database = {
        "image": "any",
        "command": ["sh", "-c", f"{first}; exec sleep 900"],
        "volumes": ["data:/mnt", *mounts],
        "stop_grace_period": "0s",
        "deploy": {"update_config": {"monitor": "100ms"}},
        "x-stackd": {"executor": "process", **settings},
    }
    return {"stacks/shop.yaml": json.dumps({"services": {"db": database}, "volumes": {"data": {}}})}


def deploy_from_git(site):
    site.cluster.form(1)
    site.run("cluster", "update", "--allow-add", "host")
    site.add_target()
    site.run("source", "add", "ops", "--git", site.repository.path, "--path", "stacks")


def in_database(site, command):
    return site.run("exec", "shop_db", "sh", "-c", command).out.split()
