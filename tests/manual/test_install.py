"""Installing with pip and pipx, and upgrading. tests/vm follows the commands for the package."""

import os
import re
import subprocess
import sys

import pytest

from tests.manual.machines import deploy_shop, operator_of, task_ids
from tests.manual.pages import ROOT, Page

pytestmark = [pytest.mark.needs("git"), pytest.mark.timeout(900)]

PAGE = Page("getting-started/install.md")
UPGRADE = Page("operations/upgrade.md")


def with_package_index(script, folder, **variables):
    """Run commands on this machine, because the test hosts reach no package index."""
    path = f"{sys.base_prefix}/bin:{os.environ['PATH']}"  # for python3.14
    subprocess.run(["bash", "-ec", script], cwd=folder, env=os.environ | {"PATH": path} | variables, check=True)


def simulate_apt(command, folder):
    """Return what an apt command would do on this machine. The test hosts have no package lists."""
    return subprocess.check_output(["bash", "-c", f"{command} --simulate"], cwd=folder, text=True)


@pytest.mark.long
def test_the_package_is_built_and_accepted_by_apt_and_the_service_starts(tmp_path):
    """apt only simulates the installation here. tests/vm runs the same commands under systemd."""
    build = PAGE["Get the package"].command()
    subprocess.run([*build.split(), f"DEB_ARGS=--out {tmp_path}"], cwd=ROOT, check=True)
    assert "Inst stackd " in simulate_apt(PAGE["Install the package"].command(), tmp_path)
    with operator_of(tmp_path, managers=0) as user:
        user.manager.stop()
        user.follow(PAGE["Run it as a service"])
        assert user.manager.is_running


@PAGE.followed("Install with pip", "Install the package", "Set daemon options")
@UPGRADE.followed()
def test_a_pip_installation_is_upgraded_with_its_tasks_and_options(tmp_path):
    with operator_of(tmp_path, managers=0) as user:
        user.words |= {"/opt/": f"{tmp_path}/opt/", "/usr/local/": f"{tmp_path}/", "/backup/": f"{tmp_path}/"}
        user.type(f"git clone --quiet {ROOT} old")
        with_package_index(user.reworded(PAGE["Install with pip"].text), tmp_path / "old")
        user.manager.program = (str(tmp_path / "bin/stackd"),)
        user.follow(PAGE["Install the package", 1])
        user.follow(PAGE["Set daemon options"])
        user.cluster.form(1)
        deploy_shop(user)
        tasks = task_ids(user)
        key = re.search(r"^    (\S+)$", user.type("stackd cluster update --autolock"), re.MULTILINE)[1]

        user.follow(UPGRADE["Before you upgrade"])
        assert (tmp_path / "before-upgrade.backup").stat().st_size
        commit = user.type(
            "git clone -q old new; git -C new commit -q --allow-empty -m new; git -C new rev-parse HEAD"
        ).split()[-1]
        upgrade = UPGRADE["Upgrade a pip installation"]
        with_package_index(user.reworded("\n".join(map(upgrade.command, range(3)))), tmp_path / "new")
        user.follow(upgrade, 3, 4)
        versions = user.follow(UPGRADE["Upgrade a node", 1], words={"unlock": f"unlock <<<{key}"})
        assert versions.count(commit[:7]) == 2
        user.cluster.until_ready(1)
        assert task_ids(user) == tasks
        user.type(f"curl -sf {user.manager.host_of.address}:9323/metrics >metrics")


@pytest.mark.needs("pipx")
@PAGE.followed("Install only the command line")
def test_pipx_installs_a_command_that_reaches_a_cluster(tmp_path):
    script = f"git clone --quiet {ROOT} clone; cd clone; {PAGE['Install only the command line'].command()}"
    with_package_index(script, tmp_path, PIPX_HOME=f"{tmp_path}/pipx", PIPX_BIN_DIR=f"{tmp_path}/client")
    with operator_of(tmp_path) as user:
        user.type("stackd cluster ca user ann --role viewer --out ann.json")
        assert "node1" in user.type("client/stackd node ls --context ./ann.json")
