"""The commands that show what runs, and those that reach into a task."""

import json
import os
import subprocess
from pathlib import Path

import pytest

from tests.integration.commands.stacks_support import a_service, a_stack, file_in_task, running, write_shop

pytestmark = pytest.mark.needs("root", "net")


@pytest.fixture
def shop(stackd):
    write_shop(ports=["8080:8000"])
    stackd("apply -f shop.yaml")


def lines_until(process, is_enough):
    """Return the JSON lines that a process prints until `is_enough` holds for them."""
    seen = []
    for line in process.stdout:
        seen.append(json.loads(line))
        if is_enough(seen):
            return seen
    raise AssertionError(f"the stream has ended: {seen}")


@pytest.mark.commands("status", "ps", "stats", "route ls")
def test_lists_agree_with_what_runs(stackd, node, shop):
    (stack,) = stackd.json("status")["stacks"]
    assert (stack["name"], stack["converged"], stack["health"]) == ("shop", True, "healthy")
    (task,) = stackd.items("ps")
    assert "RELEASE=1" in Path(f"/proc/{task['pid']}/environ").read_text()
    (usage,) = stackd.items("stats shop_web")
    assert (usage["task"], usage["memory_bytes"] > 0) == ("shop_web.1", True)
    (route,) = stackd.items("route ls")
    assert node.eventually(lambda: stackd.get(route["url"]), "the port answers") == "release 1\n"


@pytest.mark.commands("why")
def test_why_names_the_constraint_that_no_node_meets(stackd, node):
    write_shop(deploy={"placement": {"constraints": ["node.labels.gpu==yes"]}})
    stackd("apply -f shop.yaml -p models", code=5)
    assert "node.labels.gpu" in stackd("why models_web").out


@pytest.mark.commands("logs", "events")
def test_logs_and_events_stream_new_lines_with_follow(stackd, node):
    Path("news.yaml").write_text(a_stack({"web": a_service("1", replicas=2)}))
    stackd("apply -f news.yaml")
    with (
        stackd.in_background("logs news_web --follow -o json") as logs,
        stackd.in_background("events --stack news --follow -o json") as events,
    ):
        first = lines_until(logs, lambda seen: len(seen) == 2)
        assert {(line["task"], line["line"]) for line in first} == {("news_web.1", "release 1"), ("news_web.2", "release 1")}
        lines_until(events, lambda seen: True)
        stackd("service update news_web --env-add RELEASE=2")
        later = lines_until(events, lambda seen: seen[-1]["kind"] == "rollout.completed")
        assert {"service.changed", "rollout.updating"} <= {event["kind"] for event in later}
    node.eventually(lambda: "release 2" in stackd("service logs news_web --tail 1").out, "the new tasks have logged")


@pytest.mark.commands("exec", "cp", "run")
def test_commands_and_files_reach_a_task(stackd, node, shop):
    stackd("exec shop_web sh -c 'echo $RELEASE >/tmp/made; exit 9'", code=9)
    assert file_in_task(node, "/tmp/made").read_text() == "1\n"
    stackd("cp shop_web:/tmp/made copy")
    assert Path("copy").read_text() == "1\n"
    stackd("cp shop.yaml shop_web:/tmp")
    assert file_in_task(node, "/tmp/shop.yaml").read_text() == Path("shop.yaml").read_text()

    tasks = running(node)
    assert stackd("run shop_web sh -c 'echo release $RELEASE; ls /tmp'").out == "release 1\n"
    assert running(node) == tasks


@pytest.mark.commands("port-forward")
def test_a_forwarded_port_carries_a_large_file_and_reaches_a_new_task(stackd, node, shop):
    text = os.urandom(1_500_000).hex()
    file_in_task(node, "/tmp/large").write_text(text)
    with stackd.in_background("port-forward --json web :8000 :8001") as forward:
        served, closed = (line["address"] for line in lines_until(forward, lambda seen: len(seen) == 2))
        assert node.eventually(lambda: stackd.get(f"http://{served}/large"), "the task answers") == text
        with pytest.raises(subprocess.CalledProcessError):
            stackd.get(f"http://{closed}/")
        assert any("cannot connect to port 8001" in line for line in forward.stderr)

        stackd("service update shop_web --env-add RELEASE=2")
        assert node.eventually(lambda: stackd.get(f"http://{served}/"), "the new task answers") == "release 2\n"
    assert any("port 8000" in event.message for event in node.events())
