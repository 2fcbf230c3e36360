"""The stacks in examples/stacks behave as their READMEs describe."""

from __future__ import annotations

import shutil
import urllib.error
import urllib.request
from base64 import b64encode
from collections import Counter
from pathlib import Path

from tests.support.hosts.node import RunningNode, free_port, http

EXAMPLES = Path(__file__).parents[3] / "examples" / "stacks"
SERVICES = ("agent_probe", "broken_web", "hello_web", "notes_migrate", "notes_web", "web_server", "work_worker")
WORKER_LIFETIME = "random.randint(5, 40)"
"""The workers crash at random, and a deployment can't converge while they do. So each test sets their lifetime."""


def _install_examples(node: RunningNode, changes: dict[str, str]) -> None:
    """Copy the examples into the node's source with text replacements, because their usual ports may be in use."""
    changes = changes | {WORKER_LIFETIME: "3600"}
    built = {file.parent for file in EXAMPLES.glob("*/Dockerfile")}  # long tests build their images
    for example in sorted(set(EXAMPLES.iterdir()) - built - {EXAMPLES / "mirror"}):  # a mirror needs three nodes
        text = (example / "stack.yaml").read_text()
        for before, after in changes.items():
            text = text.replace(before, after)
        (node.source / example.name).mkdir()
        for file in example.iterdir():
            if file.name != "stack.yaml":
                shutil.copy(file, node.source / example.name)
                (node.source / example.name / file.name).chmod(0o644)
        node.write(f"{example.name}/stack.yaml", text)


def _rename(node: RunningNode, before: str, after: str) -> None:
    stack = node.source / "broken-update" / "stack.yaml"
    node.write("broken-update/stack.yaml", stack.read_text().replace(f"RELEASE: {before}", f"RELEASE: {after}"))


def test_all_examples_deploy_and_the_broken_update_is_rolled_back_without_a_retry(node: RunningNode) -> None:
    hello, web = free_port(), free_port()
    longer_timeout = {"timeout: 3s": "timeout: 30s"}  # a longer health check timeout, because this machine may be busy
    _install_examples(node, {'"8080:8080"': f'"{hello}:8080"', '"8081:80"': f'"{web}:80"'} | longer_timeout)
    node.converged(*SERVICES)
    node.eventually(lambda: http(hello) == "Hello from stackd\n", "hello answers")
    assert _fetch(web, "me:open sesame") == (200, "Hello, you know the password")
    assert _fetch(web, "me:a guess")[0] == 401
    before = node.tasks("broken_web")
    others = [node.tasks(name) for name in ("agent_probe", "hello_web", "web_server", "work_worker")]

    with node.watching() as seen:
        _rename(node, "good", "bad")
        node.until(
            lambda services: (
                (rollout := services["broken_web"].rollout) is not None
                and rollout.state == "rollback_completed"
                and services["broken_web"].converged
            ),
            "the update is rolled back",
        )

    assert min(services["broken_web"].running for services in seen if "broken_web" in services) == 2
    after = node.tasks("broken_web")
    (failed,) = [task for task in node.history("broken_web") if task.exit_code == 1]
    assert [task.id for task in after if task.slot != failed.slot] == [task.id for task in before if task.slot != failed.slot]
    assert f"\\_ broken_web.{failed.slot}" in node.cli("service", "ps", "broken_web").out
    node.eventually(lambda: node.status().sources[0].standing == "held", "the source waits for a change")
    assert "rolled back" in node.cli("status").out

    assert node.cli("sync").code == 0
    assert [task.id for task in node.tasks("broken_web")] == [task.id for task in after]
    _rename(node, "bad", "good")
    node.eventually(lambda: node.status().sources[0].standing == "converged", "the fixed revision has converged")
    assert [task.id for task in node.tasks("broken_web")] == [task.id for task in after]
    assert [node.tasks(name) for name in ("agent_probe", "hello_web", "web_server", "work_worker")] == others


def test_worker_example_restarts_each_replica_that_crashes(plain_node: RunningNode) -> None:
    plain_node.write("stack.yaml", (EXAMPLES / "worker" / "stack.yaml").read_text().replace(WORKER_LIFETIME, "2"))

    def crashed_twice() -> bool:
        crashes = Counter(task.slot for task in plain_node.history("work_worker") if task.exit_code == 1)
        return all(crashes[slot] >= 2 for slot in (1, 2, 3, 4))

    plain_node.until(lambda services: "work_worker" in services, "the service exists")
    plain_node.eventually(crashed_twice, "each replica was restarted and has crashed again")
    assert "working on job 1" in plain_node.cli("service", "logs", "work_worker").out


def test_rootless_node_runs_the_examples_and_reports_the_one_that_needs_root(plain_node: RunningNode) -> None:
    hello = free_port()
    _install_examples(plain_node, {"8080": str(hello)})
    rest = [name for name in SERVICES if name != "web_server"]
    services = plain_node.until(
        lambda services: all(services[name].converged for name in rest), "all but web_server have converged"
    )
    plain_node.eventually(lambda: http(hello) == "Hello from stackd\n", "hello answers")
    (task,) = plain_node.tasks("web_server")
    assert (task.state, services["web_server"].health) == ("pending", "degraded")
    assert "a published port can't be mapped to a different target port" in task.error
    assert task.error in services["web_server"].message


def _fetch(port: int, login: str) -> tuple[int, str]:
    """Request the web example with basic authentication, and return the status and body."""
    request = urllib.request.Request(f"http://127.0.0.1:{port}/")
    request.add_header("Authorization", f"Basic {b64encode(login.encode()).decode()}")
    try:
        with urllib.request.urlopen(request, timeout=5) as answer:
            return answer.status, answer.read().decode().strip()
    except urllib.error.HTTPError as error:
        return error.code, ""
