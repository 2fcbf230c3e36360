"""Helpers that `test_data_identity.py` shares with other tests."""

import asyncio

from stackd.manager.views.volumes.data_problems import data_problems


def running(node):
    return [one for one in node.host.containers.values() if one.running]


async def restart(node):
    for container in running(node):
        node.host.end(container, 1)
    await asyncio.sleep(30)


def problems(cluster):
    return list(data_problems(cluster.view, cluster.view.now))
