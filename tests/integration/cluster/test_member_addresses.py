"""Members keep their addresses through a release, and answer there, with both executors."""

import pytest

from tests.manual.machines import task_ids, web_stack
from tests.manual.reader import reader_of, serving

pytestmark = [pytest.mark.long, pytest.mark.needs("root", "net"), pytest.mark.timeout(600)]


@pytest.mark.parametrize("docker", [False, pytest.param(True, marks=pytest.mark.needs("docker"))])
def test_peers_reach_a_replaced_member_at_the_address_that_they_have_cached(tmp_path, docker):
    def release(version):
        stack = web_stack(
            hostname="db{{.Task.Slot}}",
            environment={"VERSION": version},
            volumes=["data:/data"],
            deploy={"replicas": 2},
        )
        stack["volumes"] = {"data": {"name": "data-{{.Task.Slot}}"}}
        user.type(f"stackd apply --yes -f {user.write('shop.yaml', stack)}")

    with reader_of(tmp_path, 2, docker=docker) as user:
        user.image("web:1", serving("$(hostname)-$VERSION"))
        release("v1")
        addresses = {slot: user.type(f"stackd exec shop_web.{slot} hostname -i").strip() for slot in (1, 2)}
        before = task_ids(user)
        release("v2")
        assert task_ids(user).isdisjoint(before)
        for client, server in ((1, 2), (2, 1)):
            answer = user.type(f"stackd exec shop_web.{client} wget -qO- {addresses[server]}:8000")
            assert answer.strip() == f"db{server}-v2"
