"""Members keep their addresses through a release, and answer there, with both executors."""

import pytest

from tests.manual.machines import web_stack
from tests.manual.reader import reader_of, serving

pytestmark = [pytest.mark.long, pytest.mark.needs("root", "net"), pytest.mark.timeout(600)]


@pytest.mark.parametrize("docker", [False, pytest.param(True, marks=pytest.mark.needs("docker"))])
def test_peers_reach_a_replaced_member_at_the_address_that_they_have_cached(tmp_path, docker):
    def release(version, options=""):
        stack = web_stack(
            hostname="db{{.Task.Slot}}",
            environment={"VERSION": version},
            volumes=["data:/data"],
            deploy={"replicas": 2, "update_config": {"monitor": "100ms", "delay": "45s"}},
        )
        stack["volumes"] = {"data": {"name": "data-{{.Task.Slot}}"}}
        user.type(f"stackd apply --yes {options} -f {user.write('shop.yaml', stack)}")

    def answers():
        """Return what each member says when the other asks it at its first address."""
        commands = (f"stackd exec shop_web.{3 - slot} timeout 3 wget -qO- {addresses[slot]}:8000" for slot in (1, 2))
        return [user.attempt(command).stdout.strip() for command in commands]

    def is_halfway():
        return answers() in (["db1-v2", "db2-v1"], ["db1-v1", "db2-v2"])

    with reader_of(tmp_path, 2, docker=docker) as user:
        user.image("web:1", serving("$(hostname)-$VERSION"))
        release("v1")
        addresses = {slot: user.type(f"stackd exec shop_web.{slot} hostname -i").strip() for slot in (1, 2)}
        release("v2", "--detach")
        user.until(is_halfway, "one member is replaced, and the other's successor waits")
        for node in user.cluster.nodes:
            assert "has no interface" not in user.attempt("stackd doctor", on=node).stdout
            node.kill()
            node.start()
        user.until(is_halfway, "the old task still has its address after a restart")
        user.until(lambda: answers() == ["db1-v2", "db2-v2"], "both members are replaced")
