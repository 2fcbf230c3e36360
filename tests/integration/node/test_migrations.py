"""A release starts only after its migration job completes. A failed migration leaves the old release running."""

from __future__ import annotations

from tests.support.hosts.node import RunningNode

STACK = """
name: shop
x-stackd: {{executor: auto}}
services:
  migrate:
    image: python:3-alpine
    command: [sh, -c, "sleep 1; echo {release} > /data/release; exit {exit_code}"]
    volumes: [data:/data]
    deploy: {{mode: replicated-job, restart_policy: {{condition: none}}}}
  web:
    image: python:3-alpine
    command: [sh, -c, "test \\"$$(cat /data/release)\\" -ge {wanted} && exec sleep 1000"]
    volumes: [data:/data]
    stop_signal: SIGKILL
    depends_on: {{migrate: {{condition: service_completed_successfully}}}}
    deploy: {{replicas: 2, update_config: {{monitor: {monitor}, delay: {delay}}}}}
volumes:
  data:
"""
"""Stack file in which `web` exits immediately if its data is older than its release."""


def stack(release: int, *, exit_code: int = 0, wanted: int = 0, delay: str = "0s") -> str:
    """Return the stack file of a release. One that wants other data is monitored until it fails, however slowly it starts."""
    monitor = "1m" if wanted else "500ms"
    return STACK.format(release=release, exit_code=exit_code, wanted=wanted or release, delay=delay, monitor=monitor)


def test_app_update_waits_for_its_migration_job_and_a_failed_job_keeps_the_old_version(process_node: RunningNode) -> None:
    node = process_node
    file = node.home / "shop.yaml"

    def apply(release: int, *options: str, exit_code: int = 0, wanted: int = 0, delay: str = "0s") -> int:
        file.write_text(stack(release, exit_code=exit_code, wanted=wanted, delay=delay))
        return node.cli("apply", "-f", file, *options).code

    assert apply(1) == 0
    assert apply(2) == 0
    assert not [task for task in node.history("shop_web") if task.exit_code == 1]
    good = {task.id for task in node.tasks("shop_web")}

    assert apply(3, exit_code=1) == 5
    assert {task.id for task in node.tasks("shop_web") if task.state == "running"} == good
    assert "waits until shop_migrate has completed" in node.cli("status").out

    assert apply(4, "--on-failure", "revert", wanted=99) == 6
    node.until(lambda services: services["shop_web"].converged, "release 2 runs again")
    assert node.cli("history", "-o", "json").json()["items"][0]["back_from"]

    assert apply(6, "--detach", delay="20s") == 0
    node.until(lambda services: services["shop_web"].updated == 1, "one of two is updated")
    assert "paused" in node.cli("service", "pause", "shop_web").out
    assert node.services()["shop_web"].health == "progressing"
    assert apply(7) == 0
    assert node.cli("service", "resume", "shop_web").code == 3


def test_gitops_sync_reverts_a_failed_deployment_and_resumes_with_the_next_change(process_node: RunningNode) -> None:
    node = process_node

    def release(number: int, wanted: int = 0) -> None:
        node.write("shop.yaml", stack(number, wanted=wanted))

    node.write(".stackd.yaml", "on_failure: revert\n")
    release(1)
    good = node.converged("shop_web")["shop_web"].spec_digest
    release(2, wanted=99)
    node.eventually(lambda: node.status().sources[0].hold is not None, "the source is held")
    assert node.converged("shop_web")["shop_web"].spec_digest == good
    status = node.cli("status").out
    assert "failed and was rolled back: shop_web" in status
    node.eventually(lambda: "now: shop is back on release 1" in node.cli("status").out, "the revert has ended")
    release(4)
    node.eventually(lambda: node.status().sources[0].hold is None, "the source is followed again")
    assert node.converged("shop_web")["shop_web"].spec_digest != good


def test_change_waits_for_a_migration_until_it_is_stopped_and_a_rollback_runs_none(process_node):
    node, file = process_node, process_node.home / "shop.yaml"

    def apply(seconds, *options):
        job = f"image: busybox, command: sleep {seconds}, stop_signal: SIGKILL, deploy: {{mode: replicated-job}}"
        file.write_text(f"x-stackd: {{executor: auto}}\nservices: {{migrate: {{{job}}}}}")
        assert node.cli("apply", "-f", file, *options).code == 0

    def states():
        return sorted(task.state for task in node.history("shop_migrate"))

    apply(0)
    first = node.cli("history", "-o", "json").json()["items"][0]["commit"]
    apply(1000, "--detach")
    node.eventually(lambda: "running" in states(), "the migration runs")
    apply(0.1, "--detach")
    assert "waits until the running attempt" in node.services()["shop_migrate"].message
    assert node.cli("run", "--stop", "shop_migrate").code == 0
    node.converged("shop_migrate")

    shown = node.cli("rollback", first, "--yes")
    assert (shown.code, "~ shop_migrate" in shown.err, "is not run again" in shown.err) == (0, True, True)
    apply(0)
    assert states() == ["complete", "complete", "shutdown"]
