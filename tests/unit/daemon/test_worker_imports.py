"""A worker loads none of the code that only managers run."""

from __future__ import annotations

import subprocess
import sys

WORKER = """
import sys
import stackd.agent.executor.docker, stackd.agent.executor.process, stackd.cli.commands.host.daemon
import stackd.daemon.doctor.checks, stackd.daemon.doctor.probes, stackd.daemon.listeners.docker, stackd.daemon.main
from stackd.net.kernel.netlink import dump_request
dump_request("RTM_GETLINK")
print(*sys.modules)
"""

MANAGER_ONLY = {
    "pysyncobj",
    "ruamel.yaml",
    "stackd.daemon.docker_api.router",
    "stackd.daemon.roles.manager",
    "stackd.engine.admit",
    "stackd.engine.step",
    "stackd.gitops.git_source",
    "stackd.manager.manager",
    "stackd.manager.views",
    "stackd.raft.consensus",
    "stackd.spec.load",
}


def test_modules_of_a_worker_import_no_manager_code() -> None:
    """If this fails, `python -X importtime` shows the chain of imports. Import the module for type checking only, or on use."""
    loaded = subprocess.run([sys.executable, "-c", WORKER], capture_output=True, text=True, check=True).stdout.split()
    assert "stackd.agent.agent" in loaded
    assert MANAGER_ONLY.intersection(loaded) == set()
