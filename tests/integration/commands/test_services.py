"""The commands under `stackd service`."""

import pytest

from tests.integration.commands.stacks_support import IMAGE, releases, running, write_shop

pytestmark = pytest.mark.needs("root", "net")

TASK_KEYS = (
    "id name service slot node image desired_state state message error exit_code spec_version container_id pid updated_at"
)


@pytest.mark.commands("service create", "service ls", "service ps", "service scale", "service rm")
def test_a_service_is_created_listed_scaled_and_removed(stackd, node):
    stackd(f"service create --name hello -e RELEASE=1 --stop-signal SIGKILL --update-monitor 1ms {IMAGE} sleep 999")
    assert releases(node, "hello") == ["1"]
    stackd("service scale hello=3")
    assert releases(node, "hello") == ["1"] * 3
    (row,) = stackd("service ls").out.splitlines()[1:]
    assert {"hello", "3/3"} <= set(row.split())

    stackd("service scale hello=2")
    document = stackd.json("service ps hello --no-history")
    assert (document["apiVersion"], document["kind"]) == ("stackd/v1", "TaskList")
    assert [task["pid"] for task in document["items"]] == [task.pid for task in node.running_tasks("hello")]
    assert [set(TASK_KEYS.split()) - set(task) for task in document["items"]] == [set(), set()]

    stackd("service rm hello")
    node.until(lambda services: not services, "the service is gone")
    stackd("service ps hello", code=1)


@pytest.mark.commands("service update", "service inspect", "service rollback")
def test_a_service_is_updated_and_rolled_back(stackd, node):
    write_shop("1")
    stackd("apply -f shop.yaml")
    first = running(node)
    stackd("service update shop_web --force")
    assert (releases(node), running(node) & first) == (["1"], set())

    stackd("service update shop_web --env-add RELEASE=2")
    assert releases(node) == ["2"]
    assert stackd.json("service inspect shop_web")["spec"]["container"]["env"] == ["RELEASE=2"]
    stackd("service rollback shop_web")
    assert releases(node) == ["1"]


@pytest.mark.commands("service pause", "service resume")
def test_a_rollout_is_paused_and_resumed(stackd, node):
    write_shop("1", replicas=2, update={"parallelism": 1, "delay": "1h"})
    stackd("apply -f shop.yaml")
    stackd("service update shop_web --env-add RELEASE=2 --detach")
    node.eventually(lambda: sorted(releases(node)) == ["1", "2"], "the first task is replaced")

    stackd("service pause shop_web")
    assert node.services()["shop_web"].rollout.state == "paused"
    stackd("service resume shop_web")
    assert node.services()["shop_web"].rollout.state == "updating"
