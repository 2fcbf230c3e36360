"""`launch` gets tested access to a private repository, from a real Gitea and a real sshd."""

import json
import sys

import pytest

from tests.support.hosts import macos_client
from tests.support.hosts.laptop import laptop_with_servers
from tests.support.servers.git import SSH_PORT, ssh_server

pytestmark = [
    pytest.mark.long,
    pytest.mark.needs("root", "net", "docker", "busybox", "git", "gitea", "sshd", "haproxy"),
    pytest.mark.timeout(900),
]

FILES = {"compose.yaml": "services: {worker: {image: 'base:1', command: sleep 1000, stop_signal: SIGKILL}}\n"}
NO_MIGRATION = ("before each release", "\n")
ACCEPT = [("Press Enter to accept", "\n"), ("Go on?", "y\n")]


def test_mac_asks_again_for_a_wrong_token_keeps_a_good_one_and_replaces_a_refused_one(tmp_path):
    with laptop_with_servers(tmp_path, 1) as laptop:
        laptop.create_repository("shop", FILES)
        command = laptop.launch_command().replace("stackd", f"{sys.executable} -P {macos_client.__file__}", 1)
        token = ("Token that may read", f"{laptop.gitea.token}\n")
        mistyped = [(token[0], "mistyped\n"), token, ("user name", "\n")]
        laptop.converse(command, [*mistyped, NO_MIGRATION, ACCEPT[0], ("Go on?", "n\n")])
        assert laptop.converse(command, ACCEPT)[0] == 0
        assert not list(laptop.folder.glob(".git/stackd-access-*"))

        laptop.run("echo expired >~/old; stackd source update shop --token-file ~/old; ! stackd sync shop")
        assert "--token-file" in laptop.run(f"{command} --yes")
        assert laptop.converse(command, [("another token", "\n"), token])[0] == 0
        laptop.run("stackd sync shop --wait")


def test_remote_with_an_ssh_alias_gets_a_deploy_key(tmp_path):
    with laptop_with_servers(tmp_path, 1) as laptop:
        laptop.create_repository("shop", FILES)
        forge = tmp_path / laptop.addresses[-1]
        forge.mkdir()
        with ssh_server(laptop.where, forge):
            laptop.run(f"printf 'Host work\\nHostName {forge.name}\\n' >>~/ssh_config")
            laptop.run(f"git clone -q --bare . {forge}/shop.git && git remote set-url origin work:{forge}/shop.git")

            def add_key(screen):
                with (forge / "deploy.pub").open("a") as keys:
                    keys.write("ssh-ed25519" + screen.partition("ssh-ed25519")[2].splitlines()[0] + "\n")
                return "\n"

            dialogue = [("create a deploy key", "\n"), ("once it is added", "\n"), ("once it is added", add_key)]
            assert laptop.converse(laptop.launch_command(), [*dialogue, NO_MIGRATION, *ACCEPT])[0] == 0
            (source,) = json.loads(laptop.run("stackd source ls -o json"))["items"]
            assert source["location"] == f"ssh://root@{forge.name}:{SSH_PORT}{forge}/shop.git"
            assert "already launched" in laptop.run(f"{laptop.launch_command()} --yes")
