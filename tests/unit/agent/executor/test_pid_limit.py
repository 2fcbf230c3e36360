"""Detection of the host's process limit."""

from __future__ import annotations

import subprocess
import sys

import pytest

from stackd.agent.executor import pid_limit
from stackd.agent.executor.pid_limit import check_process_limit

_AT_THE_LIMIT = """
import os, resource
from stackd.agent.executor.pid_limit import check_process_limit
if os.geteuid() == 0:
    os.setuid(65534)  # the limit doesn't hold for root
resource.setrlimit(resource.RLIMIT_NPROC, (0, 0))
print(check_process_limit().reason)
"""


def test_process_limit_probe_reports_nothing_on_a_healthy_host() -> None:
    assert check_process_limit() is None


def test_process_limit_probe_detects_an_exhausted_rlimit_nproc() -> None:
    done = subprocess.run([sys.executable, "-c", _AT_THE_LIMIT], capture_output=True, text=True, check=True)
    assert done.stdout == "no more processes can be created on this node\n"


@pytest.mark.parametrize(
    ("pid_max", "threads_max", "limit"),
    [(4_194_304, 8000, 2000), (32_768, 512_000, 22_937), (32_768, 3000, 1024)],
)
def test_default_process_limit_follows_the_size_of_the_host(tmp_path, monkeypatch, pid_max, threads_max, limit):
    for name, value in {"_PID_MAX": pid_max, "_THREADS_MAX": threads_max}.items():
        (tmp_path / name).write_text(f"{value}\n")
        monkeypatch.setattr(pid_limit, name, tmp_path / name)
    assert pid_limit.default_process_limit() == limit
