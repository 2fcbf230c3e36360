"""The commands that write, check, deploy and remove stacks."""

import json
from pathlib import Path

import jsonschema
import pytest
import yaml

from tests.integration.commands.stacks_support import a_service, a_stack, releases, running, write_shop

pytestmark = pytest.mark.needs("root", "net")


@pytest.mark.commands("plan", "apply")
def test_plan_predicts_what_apply_does(stackd, node):
    before = set()
    for release, replicas, order in (
        ("1", 3, "stop-first"),
        ("2", 3, "stop-first"),
        ("2", 2, "stop-first"),
        ("3", 4, "start-first"),
    ):
        write_shop(release, replicas=replicas, update={"order": order})
        (planned,) = stackd.json("plan -f shop.yaml --exit-code", code=2)["services"]
        stackd("apply -f shop.yaml")
        assert releases(node) == [release] * replicas

        after = running(node)
        created, removed = len(after - before), len(before - after)
        assert (planned["created"], planned["replaced"], planned["removed"]) == (created, min(created, removed), removed)
        before = after
    stackd("plan -f shop.yaml --exit-code")
    assert stackd("apply -f shop.yaml").out.startswith("Converged")
    assert running(node) == before


@pytest.mark.commands("wait")
def test_apply_leaves_the_waiting_to_wait_with_detach_and_after_a_timeout(stackd, node):
    write_shop("1", replicas=2)
    assert not stackd.json("apply -f shop.yaml --detach")["converged"]
    stackd("wait shop")
    assert releases(node) == ["1", "1"]

    write_shop("2", replicas=2, update={"parallelism": 1, "delay": "1h"})
    assert "the rollout continues" in stackd("apply -f shop.yaml --timeout 300ms", code=4).err
    node.eventually(lambda: sorted(releases(node)) == ["1", "2"], "the first task is replaced")
    stackd("wait shop --timeout 300ms", code=4)


@pytest.mark.commands("stack deploy", "stack ls", "stack services", "stack ps", "stack rm")
def test_stack_commands_deploy_list_and_remove_as_those_of_docker_do(stackd, node):
    Path("compose.yaml").write_text(a_stack({"web": a_service("1"), "worker": a_service("1")}))
    stackd("stack deploy -c compose.yaml shop")
    assert (releases(node), releases(node, "shop_worker")) == (["1"], ["1"])
    assert stackd.names("stack ls") == ["shop"]
    assert stackd.names("stack services shop") == ["shop_web", "shop_worker"]
    assert {task["id"] for task in stackd.items("stack ps shop")} == running(node) | running(node, "shop_worker")

    (task,) = node.running_tasks("shop_web")
    stackd("stack rm shop")
    node.eventually(lambda: not Path(f"/proc/{task.pid}").exists(), "the process has ended")
    node.eventually(lambda: not node.status().stacks, "the stack is gone")


def test_a_failed_stack_does_not_bring_back_a_removed_one_of_its_name(stackd, node):
    write_shop("removed")
    stackd("apply -f shop.yaml")
    stackd("stack rm shop")
    node.until(lambda services: not services, "the service is gone")
    write_shop("new", deploy={"placement": {"constraints": ["node.labels.gpu==yes"]}})
    stackd("apply -f shop.yaml", code=5)
    assert releases(node) == []


@pytest.mark.commands("stop", "start", "restart")
def test_a_stack_is_stopped_started_and_restarted(stackd, node):
    write_shop()
    stackd("apply shop.yaml")
    stackd("stop shop")
    assert ([stack.health for stack in node.status().stacks], node.tasks("shop_web")) == (["stopped"], [])
    assert "`stackd start shop`" in stackd("apply shop.yaml", code=5).err

    stackd("start shop")
    assert releases(node) == ["1"]
    started = running(node)
    stackd("restart shop")
    assert releases(node) == ["1"]
    assert running(node) != started


@pytest.mark.commands("new", "schema", "validate")
def test_a_new_stack_file_fits_the_schema_and_the_cluster_until_it_has_a_mistake(stackd):
    stackd("new blog")
    file = Path("blog/stack.yaml")
    jsonschema.validate(yaml.safe_load(file.read_text()), stackd("schema").json())
    assert stackd.json("validate -f blog")["items"] == []
    assert [service["action"] for service in stackd.json("plan -f blog")["services"]] == ["create"]

    file.write_text(file.read_text().replace("image:", "imgae:"))
    assert 'did you mean "image"' in json.dumps(stackd.json("validate -f blog", code=1)).replace('\\"', '"')


@pytest.mark.commands("config")
def test_the_canonical_form_of_a_stack_file_deploys_the_same_tasks(stackd, node):
    write_shop("${RELEASE}")
    Path(".env").write_text("RELEASE=7\n")
    stackd("apply -f shop.yaml")
    tasks = running(node)
    Path("shop.yaml").write_text(stackd("config -f shop.yaml").out)
    Path(".env").unlink()
    stackd("apply -f shop.yaml")
    assert (running(node), releases(node)) == (tasks, ["7"])
