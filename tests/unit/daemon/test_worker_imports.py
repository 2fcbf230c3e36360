"""A worker loads none of the code that only managers run, and no node loads code for features that it doesn't use."""

from __future__ import annotations

import subprocess
import sys
from importlib.metadata import distribution

import pytest
from packaging.requirements import Requirement

from stackd.daemon.packages import DAEMON_PACKAGES

pytestmark = pytest.mark.slow

WORKER = """
import sys
import stackd.cli.commands.host.daemon, stackd.cli.commands.host.up_output, stackd.daemon.listeners.docker, stackd.daemon.main
import stackd.agent.executor.{executor}
from stackd.net.kernel.codec import DUMP, encode
{more}
for kind in "RTM_GETLINK RTM_GETADDR RTM_GETROUTE RTM_GETNEIGH RTM_GETRULE IPCTNL_MSG_CT_GET NFT_MSG_GETGEN".split():
    encode(kind, DUMP, dict())
print(*sys.modules)
"""
FIRST_START = "import stackd.daemon.doctor.checks, stackd.daemon.doctor.probes"
IDLE_MANAGER = """
import asyncio, pathlib, tempfile
from stackd.daemon import UpOptions

async def idle(folder):
    async with stackd.daemon.main.Node(UpOptions(data_dir=pathlib.Path(folder), executor="process")).running():
        await asyncio.sleep(1)  # each controller makes its first pass

with tempfile.TemporaryDirectory() as folder:
    asyncio.run(idle(folder))
"""

MANAGER_ONLY = {
    "pysyncobj",
    "ruamel.yaml",
    "stackd.daemon.docker_api.router",
    "stackd.daemon.roles.manager",
    "stackd.engine.admit",
    "stackd.engine.allocate",
    "stackd.engine.schedule",
    "stackd.engine.slots",
    "stackd.engine.state.store",
    "stackd.engine.step",
    "stackd.gitops.sources.git_source",
    "stackd.manager.manager",
    "stackd.manager.views",
    "stackd.raft.consensus",
    "stackd.spec.load",
    "stackd.spec.validation",
    "stackd.web",
}
UNUSED_LIBRARIES = {"jsonschema", "jwt", "prometheus_client", "pyroute2.iproute", "pyroute2.ndb", "rich"}
UNUSED_FEATURES = {
    "ruamel.yaml",
    "html",
    "stackd.agent.builds.builder",
    "stackd.backup.restic",
    "stackd.cli.wait.verdict",
    "stackd.daemon.docker_api.router",
    "stackd.docker_api.get_routes",
    "stackd.docker_api.services",
    "stackd.ingress.acme_client",
    "stackd.manager.builds.remote_build",
    "stackd.manager.control.docker_api_writes",
    "stackd.security.sops.file",
    "stackd.spec.assemble",
    "stackd.spec.resolve.stack",
    "stackd.spec.routing.traefik",
    "stackd.web.server",
}


@pytest.mark.parametrize(
    ("executor", "more", "other_executor"),
    [("process", FIRST_START, {"docker", "urllib.request"}), ("docker", "", {"stackd.agent.executor.process"})],
    ids=["process", "docker"],
)
def test_worker_imports_only_the_code_that_it_runs(executor: str, more: str, other_executor: set[str]) -> None:
    """If this fails, `python -X importtime` shows the chain of imports. Move what the worker needs to a module of its own, or
    import the module for type checking only.
    """
    program = WORKER.format(executor=executor, more=more)
    loaded = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True).stdout.split()
    assert "stackd.agent.agent" in loaded
    assert (MANAGER_ONLY | UNUSED_LIBRARIES | other_executor).intersection(loaded) == set()


def test_idle_manager_has_not_imported_optional_features() -> None:
    program = WORKER.format(executor="process", more=IDLE_MANAGER)
    loaded = subprocess.run([sys.executable, "-c", program], stdout=subprocess.PIPE, text=True, check=True).stdout.split()
    assert "stackd.manager.manager" in loaded
    assert (UNUSED_FEATURES | UNUSED_LIBRARIES).intersection(loaded) == set()


def test_every_dependency_of_the_daemon_is_pinned_against_upgrades() -> None:
    unused = {"cffi", "click", "rich", "segno"}  # cffi's extension is imported at the start, and only commands use the others
    names = ["stackd"]
    for name in names:
        for required in map(Requirement, distribution(name).requires or ()):
            if required.name not in (*unused, *names) and (not required.marker or required.marker.evaluate({"extra": ""})):
                names.append(required.name)
    files = (file for name in names[1:] for file in distribution(name).files or () if file.suffix in (".py", ".so"))
    packages = {file.parts[0].partition(".")[0] for file in files}
    never_imported = {"setup", "pr2modules"}  # one wheel ships its setup.py, and an old pyroute2 an alias of itself
    assert set(filter(str.isidentifier, packages)) - {*DAEMON_PACKAGES, *never_imported} == set()
