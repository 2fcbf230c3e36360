"""The shortest path through a real daemon, the CLI and real tasks. It needs no privileges, so `make test` runs it anywhere."""

import pytest

from tests.support.builders.stack_files import workers

pytestmark = pytest.mark.quick


def test_stack_is_deployed_and_updated_and_a_crashing_release_is_rolled_back(plain_node):
    node, file = plain_node, plain_node.home / "work.yaml"
    for release, monitor, code, running in [("1", "200ms", 0, "1"), ("2", "200ms", 0, "2"), ("bad", "1m", 6, "2")]:
        file.write_text(workers(release, replicas=1, update=f"monitor: {monitor}, failure_action: rollback"))

        done = node.cli("apply", "-f", file)

        assert done.code == code, done.err
        node.converged("work_job")
        assert node.cli("exec", "work_job", "printenv", "RELEASE").out.strip() == running


def test_fail_fast_ends_the_wait_for_a_new_service_that_crashes_while_its_revision_goes_on(plain_node):
    file = plain_node.home / "work.yaml"
    file.write_text(workers("bad", replicas=3, update="monitor: 1m", extra="    x-stackd: {update: {max_crashes: 0}}\n"))

    done = plain_node.cli("apply", "-f", file, "--fail-fast", "--timeout", "40s")

    assert done.code == 5, done.err
    assert "release bad" in done.err
    assert "rolling" in plain_node.cli("history").out
