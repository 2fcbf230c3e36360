"""A host on which no more processes can be made."""

from __future__ import annotations

import subprocess
import sys

from stackd.agent.executor.pid_limit import trouble_of_host

_AT_THE_LIMIT = """
import os, resource
from stackd.agent.executor.pid_limit import trouble_of_host
if os.geteuid() == 0:
    os.setuid(65534)  # the limit doesn't hold for root
resource.setrlimit(resource.RLIMIT_NPROC, (0, 0))
print(trouble_of_host().reason)
"""


def test_a_host_with_room_for_processes_is_well() -> None:
    assert trouble_of_host() is None


def test_a_user_who_may_start_no_more_processes_is_found_out() -> None:
    done = subprocess.run([sys.executable, "-c", _AT_THE_LIMIT], capture_output=True, text=True, check=True)
    assert done.stdout == "no more processes can be made on it\n"
