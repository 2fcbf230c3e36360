"""Detection of the host's process limit."""

from __future__ import annotations

import subprocess
import sys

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
