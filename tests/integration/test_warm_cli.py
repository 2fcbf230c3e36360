"""A forked command behaves like one in a new process."""

import os
import socket
import subprocess

import pytest

from tests.support.hosts.node import STACKD, WAIT_SECONDS
from tests.support.hosts.warm_cli import WarmCli

VALIDATE = [*STACKD, "validate", "-f", "stack.yaml"]


@pytest.fixture(scope="module")
def warm():
    warm = WarmCli()
    with warm.enabled():
        assert warm.run((), VALIDATE, dict(os.environ), WAIT_SECONDS) is None, "the first use is a new process"
        yield warm


def test_command_that_hangs_times_out(warm, tmp_path):
    with socket.socket(socket.AF_UNIX) as silent:
        silent.bind(str(tmp_path / "s"))
        silent.listen()
        command = [*STACKD, "ps", "--host", f"unix://{tmp_path}/s"]
        warm.run((), command, dict(os.environ), 0.1)
        with pytest.raises(subprocess.TimeoutExpired):
            warm.run((), command, dict(os.environ), 0.1)


@pytest.mark.parametrize("variables", [{"WEB_IMAGE": "nginx:1"}, {}])
def test_fork_has_the_result_of_a_new_process_with_the_same_directory_and_variables(warm, tmp_path, monkeypatch, variables):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "stack.yaml").write_text("name: shop\nservices: {web: {image: '${WEB_IMAGE:?}'}}\n")
    environment = os.environ | variables
    new = subprocess.run(VALIDATE, env=environment, capture_output=True, text=True, check=False)
    assert (new.returncode == 0) == bool(variables)
    assert warm.run((), VALIDATE, environment, WAIT_SECONDS) == (new.returncode, new.stdout, new.stderr)


@pytest.mark.parametrize(("prefix", "variables"), [(("unshare", "--mount"), {}), ((), {"PYTHONPATH": "/other"})])
def test_surroundings_that_a_fork_cannot_take_on_need_a_new_process(warm, prefix, variables):
    assert warm.run(prefix, VALIDATE, os.environ | variables, WAIT_SECONDS) is None
