"""The commands of one launch share a login to a real sshd."""

import os
import shlex
from contextlib import closing

import pytest

from stackd.cli.servers.ssh import SshConnection
from tests.support.builders.sources import write
from tests.support.hosts.namespaces import network_of_hosts
from tests.support.servers.git import SSH_PORT, ssh_server

pytestmark = [pytest.mark.long, pytest.mark.needs("root", "net", "sshd")]


def test_commands_share_one_login_and_ignore_the_settings_for_a_terminal(tmp_path, monkeypatch):
    with network_of_hosts(1) as network, ssh_server(network.hosts[0].enter, tmp_path):
        (host,) = network.hosts
        settings = f"Port {SSH_PORT}\nIdentityFile {tmp_path}/deploy\nUserKnownHostsFile {tmp_path}/known_hosts\n"
        files = {
            "config": f"{settings}RemoteCommand tmux attach\nRequestTTY force\n",
            "bin/ssh": f'#!/bin/sh\nexec {shlex.join(host.enter)} /usr/bin/ssh -F {tmp_path}/config "$@"\n',
        }
        write(tmp_path, files)
        (tmp_path / "bin/ssh").chmod(0o755)
        monkeypatch.setenv("PATH", str(tmp_path / "bin"), prepend=os.pathsep)
        with closing(SshConnection(f"root@{host.address}", "launch.server")) as connection:
            first = connection.run("printenv", "SSH_CONNECTION").stdout
            assert first.endswith(f" {SSH_PORT}\n")
            assert connection.run("false").returncode == 1
            assert connection.run("printenv", "SSH_CONNECTION").stdout == first
