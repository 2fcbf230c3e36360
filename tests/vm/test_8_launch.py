"""`stackd launch --server` takes a freshly installed package to HTTPS, over ssh as a user with sudo."""

import json
import shutil
from pathlib import Path

import pytest

from tests.support.builders.sources import write
from tests.support.hosts.node import STACKD
from tests.support.pki.certificates import Authority
from tests.support.servers.git import HTTPS_PORT, https_server
from tests.vm.guest import AS_NEIGHBOR, output_of
from tests.vm.image import GATEWAY
from tests.vm.lab import commands_in

TOKEN = "t0k3n"
SHOP = {
    "compose.yaml": "services: {web: {build: ., env_file: .env, ports: ['80:8000']}}\n",
    "Dockerfile": 'FROM scratch\nCOPY busybox start.sh /\nWORKDIR /www\nCMD ["/busybox", "sh", "/start.sh"]\n',
    "start.sh": 'echo "$API_KEY" >index.html\nexec /busybox httpd -f -p 8000\n',
    ".gitignore": ".env\n",
    ".env": "API_KEY=laptop-key\n",
}
HOME = {
    ".gitconfig": "[user]\nname = test\nemail = test@example.org\n[credential]\nhelper = store\n",
    ".git-credentials": f"https://deploy:{TOKEN}@{GATEWAY}:{HTTPS_PORT}\n",
    "token": TOKEN,
    "live.env": "API_KEY=live-key\n",
    "bin/ssh": '#!/bin/sh\nexec /usr/bin/ssh -F ~/ssh_config "$@"\n',
    "ssh_config": "IdentityFile ${HOME}/key\nUserKnownHostsFile ${HOME}/known_hosts\nStrictHostKeyChecking accept-new\n",
}
OPTIONS = "--yes --domain shop.test --env-file ~/live.env --username deploy --token-file ~/token --ca ~/ca.crt"


@pytest.fixture
def laptop(lab, tmp_path):
    """A function that runs a script as a neighbor of the guests, in the checkout of a private repository."""
    authority = Authority(tmp_path)
    environment = {
        "HOME": str(tmp_path),
        "PATH": f"{tmp_path}/bin:{Path(STACKD[0]).parent}:/usr/bin:/bin",
        "GIT_SSL_CAINFO": str(authority.certificate),
    }

    def run(script):
        output = output_of(*AS_NEIGHBOR, "sh", "-ec", f"exec 2>&1; cd ~/shop; {script}", env=environment)
        print(f"$ {script}\n{output}")
        return output

    write(tmp_path, HOME)
    write(tmp_path / "shop", SHOP)
    shutil.copy(shutil.which("busybox"), tmp_path / "shop")
    run("chmod +x ~/bin/ssh; ssh-keygen -q -t ed25519 -N '' -f ~/key")
    run("git init -q -b main; git add .; git commit -qm first; git clone -q --bare -c http.receivepack=true . ~/git/shop.git")
    with https_server(AS_NEIGHBOR, tmp_path / "git", authority.issue("git", address=GATEWAY), TOKEN):
        run(f"git remote add origin https://{GATEWAY}:{HTTPS_PORT}/shop.git; git push -qu origin main")
        yield run


@pytest.fixture
def new_server(lab, laptop):
    """node1 with a new disk, and with the user ann, who has the laptop's key and no privileges."""
    for guest in (lab.worker, lab.manager):
        guest.save_journal()
        guest.destroy()
    lab.manager.power_on()
    lab.manager.wait_for_boot()
    key = laptop("cat ~/key.pub")
    lab.manager.run("useradd --create-home ann; mkdir ~ann/.ssh; cat >~ann/.ssh/authorized_keys", stdin=key.encode())
    return lab.manager


def test_launch_takes_a_freshly_installed_package_to_https(laptop, new_server):
    launch = f"stackd launch --server ann@{new_server.address} {OPTIONS}"
    assert "cannot use sudo" in laptop(f"! {launch}")
    new_server.run("echo 'ann ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/ann")
    assert "with --install" in laptop(f"! {launch}")
    new_server.run(commands_in("getting-started/install.md", "Install the package"))
    assert new_server.run("systemctl is-active stackd", check=False) == "inactive"

    assert "https://shop.test answers with status 200" in laptop(launch)
    assert laptop(f"curl -sSfk --resolve shop.test:443:{new_server.address} https://shop.test") == "live-key"
    assert new_server.run("systemctl is-enabled stackd; systemctl is-active stackd").split() == ["enabled", "active"]
    assert new_server.run("journalctl --unit ssh").count("Accepted publickey for ann") == 3, "each launch logs in once"

    again = json.loads(laptop(f"{launch} -o json 2>/dev/null"))
    assert (again["steps"], again["urls"]) == ([], ["https://shop.test"])
