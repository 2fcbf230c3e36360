"""Tests of the exact table and JSON output for services, tasks, stacks and nodes."""

from __future__ import annotations

import json

import msgspec

from tests.support.fakes.cli_runner import CliRunner
from tests.support.fakes.control_service import a_node, a_port, a_service, a_stack, a_task


def test_service_ls_uses_docker_columns(stackd: CliRunner) -> None:
    stackd.control.service_list = (
        a_service(ports=(a_port(),)),
        a_service("shop_agent", mode="global", replicas=1, running=0, image="probe:2", ports=(a_port(53, 53),)),
    )
    assert stackd("service", "ls").out == (
        "ID             NAME         MODE         REPLICAS   IMAGE        PORTS\n"
        "k3v5m1q0x8c2   shop_web     replicated   3/3        nginx:1.25   *:8080->80/tcp\n"
        "k3v5m1q0x8c2   shop_agent   global       0/1        probe:2      *:53->53/tcp\n"
    )


def test_service_ls_counts_completed_runs_of_a_job(stackd: CliRunner) -> None:
    stackd.control.service_list = (
        a_service("shop_migrate", mode="replicated-job", replicas=5, completed=2, running=1, iteration=1),
    )
    assert stackd("service", "ls").out == (
        "ID             NAME           MODE             REPLICAS        IMAGE        PORTS\n"
        "k3v5m1q0x8c2   shop_migrate   replicated-job   2/5 completed   nginx:1.25\n"
    )


def test_service_ps_wide_shows_why_tasks_were_created_or_stopped(stackd: CliRunner) -> None:
    new = a_task(why_made="the service has changed", revision="8c0d2e1f9a7b4c5d", file="shop/stack.yaml", line=6)
    old = a_task(why_made="the slot is empty", why_stopped="replaced by the update", desired_state="shutdown")
    stackd.control.task_list = (new, old)
    head, first, second = stackd("service", "ps", "shop_web", "-o", "wide").out.splitlines()
    assert head.endswith("REASON                            REVISION")
    assert first.endswith("the service has changed           8c0d2e1f9a7b shop/stack.yaml:6")
    assert second.endswith("stopped: replaced by the update")


def test_service_ls_wide_shows_health_and_convergence(stackd: CliRunner) -> None:
    stackd.control.service_list = (a_service(converged=False, health="degraded", message="no suitable node"),)
    assert "degraded   no          " in stackd("service", "ls", "-o", "wide").out


def test_service_ls_output_name_prints_one_name_per_line(stackd: CliRunner) -> None:
    stackd.control.service_list = (a_service(), a_service("shop_db"))
    assert stackd("service", "ls", "-o", "name").out == "shop_web\nshop_db\n"


def test_json_list_has_api_version_kind_and_items(stackd: CliRunner) -> None:
    stackd.control.service_list = (a_service(),)
    document = json.loads(stackd("service", "ls", "-o", "json").out)
    assert (document["apiVersion"], document["kind"]) == ("stackd/v1", "ServiceList")
    assert document["items"][0]["name"] == "shop_web"
    assert document["items"][0]["rollout"] is None


def test_service_ls_without_services_prints_only_the_header(stackd: CliRunner) -> None:
    assert stackd("service", "ls").out == "ID   NAME   MODE   REPLICAS   IMAGE   PORTS\n"


def test_service_ps_marks_previous_tasks_of_a_slot(stackd: CliRunner) -> None:
    failed = a_task(
        desired_state="shutdown",
        state="failed",
        error="task: non-zero exit (1)",
        exit_code=1,
        updated_at="2026-05-01T10:00:00.000Z",
    )
    stackd.control.task_list = (a_task(), failed, a_task(2, updated_at="2026-05-01T11:59:59.000Z"))
    stackd.control.service_list = (a_service(ports=(a_port(mode="host"),)),)
    assert stackd("service", "ps", "shop_web").out == (
        "ID             NAME             IMAGE        NODE   DESIRED STATE   CURRENT STATE"
        "           ERROR                       PORTS\n"
        "1aaaabbbbccc   shop_web.1       nginx:1.25   east   Running         Running 5 minutes ago"
        "                               *:8080->80/tcp\n"
        "1aaaabbbbccc    \\_ shop_web.1   nginx:1.25   east   Shutdown        Failed 2 hours ago"
        '      "task: non-zero exit (1)"\n'
        "2aaaabbbbccc   shop_web.2       nginx:1.25   east   Running         Running 1 second ago"
        "                                *:8080->80/tcp\n"
    )


def test_service_ls_and_ps_show_failures_of_a_running_crash_looping_task(stackd: CliRunner) -> None:
    stackd.control.task_list = (a_task(failures=7), a_task(desired_state="shutdown", state="failed", failures=6))
    stackd.control.service_list = (a_service(converged=False, failures=7),)
    assert "3/3 (7 failures)" in stackd("service", "ls").out
    running, failed = stackd("service", "ps", "shop_web").out.splitlines()[1:]
    assert "Running 5 minutes ago (7 failures before)" in running
    assert "before" not in failed


def test_service_ps_truncates_long_errors_unless_no_trunc(stackd: CliRunner) -> None:
    error = "starting container failed: " + "x" * 100
    stackd.control.task_list = (a_task(state="rejected", error=error),)
    assert error not in stackd("service", "ps", "shop_web").out
    assert error in stackd("service", "ps", "shop_web", "--no-trunc").out


def test_service_ps_shows_why_a_task_is_pending(stackd: CliRunner) -> None:
    stackd.control.task_list = (a_task(state="pending", node="", message="no suitable node (3 nodes not available)"),)
    assert '"no suitable node (3 nodes not available)"' in stackd("service", "ps", "shop_web").out


def test_service_ps_json_has_the_documented_fields(stackd: CliRunner) -> None:
    stackd.control.task_list = (a_task(),)
    item = json.loads(stackd("service", "ps", "shop_web", "-o", "json").out)["items"][0]
    promised = (
        "id name service slot node image desired_state state message error exit_code spec_version container_id pid updated_at"
    )
    assert set(promised.split()) <= item.keys()


def test_stack_ps_no_history_omits_finished_tasks(stackd: CliRunner) -> None:
    stackd.control.task_list = (a_task(), a_task(desired_state="shutdown", state="failed"))
    assert len(stackd("stack", "ps", "shop", "--no-history", "-o", "name").out.splitlines()) == 1


def test_stack_ls_shows_source_and_convergence(stackd: CliRunner) -> None:
    stackd.control.stack_list = (a_stack(), a_stack("blog", source="", converged=False, health="progressing"))
    assert stackd("stack", "ls").out == (
        "NAME   SERVICES   SOURCE   SYNC     HEALTH        CONVERGED\n"
        "shop   2          main     synced   healthy       yes\n"
        "blog   2                   synced   progressing   no\n"
    )


def test_node_ls_marks_the_connected_node_with_an_asterisk(stackd: CliRunner) -> None:
    stackd.control.node_list = (
        a_node(version="2.0.0"),
        a_node(id="w" * 25, hostname="west", self_=False, manager_status="", version="1.6.0"),
    )
    assert stackd("node", "ls").out == (
        "ID               HOSTNAME   STATUS   AVAILABILITY   MANAGER STATUS   ENGINE VERSION   STACKD\n"
        "n0de5m1q0x8c *   east       Ready    Active         Leader           20.10.24         2.0.0\n"
        "wwwwwwwwwwww     west       Ready    Active                          20.10.24         1.6.0\n"
    )
    assert "docker,process   2      8GiB     linux/x86_64   2.0.0    disk=ssd" in stackd("node", "ls", "-o", "wide").out


def test_service_inspect_omits_empty_fields(stackd: CliRunner) -> None:
    stackd.control.service_list = (a_service(),)
    out = stackd("service", "inspect", "shop_web").out
    assert "Replicas:         3/3 running, 3 up to date\n" in out
    assert "Internal error" not in out
    assert out.endswith("Spec:\n container:\n  image: nginx:1.25\n")


def test_service_inspect_json_includes_all_fields(stackd: CliRunner) -> None:
    stackd.control.service_list = (a_service(),)
    document = json.loads(stackd("service", "inspect", "shop_web", "-o", "json").out)
    assert document["kind"] == "Service"
    assert document["service"] == json.loads(msgspec.json.encode(a_service()))


def test_node_ls_output_name_prints_hostnames(stackd: CliRunner) -> None:
    stackd.control.node_list = (a_node(), a_node(id="w" * 25, hostname="west"))
    assert stackd("node", "ls", "-o", "name").out == "east\nwest\n"
