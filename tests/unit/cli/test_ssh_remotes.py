"""Remotes are resolved with the settings that a real ssh reads."""

import os

import pytest

from stackd.cli import ssh_remotes
from stackd.cli.ssh_remotes import SshRemote, repositories_at
from stackd.gitops.git.remote import repository_of

pytestmark = pytest.mark.needs("sshd")

SETTINGS = """
Host work forge.test-work
  HostName forge.test
  User git
Host forge.test
  HostName 192.0.2.5
  Port 2222
"""


@pytest.mark.parametrize(
    ("url", "over_ssh"),
    [
        ("work:x/y", "git@forge.test:x/y"),
        ("git@forge.test-work:x/y.git", "git@forge.test:x/y.git"),
        ("ssh://work:23/x/y.git", "ssh://git@forge.test:23/x/y.git"),
        ("git@forge.test:x/y", "ssh://git@192.0.2.5:2222/x/y"),
        ("ann@forge.test:x/y", "ssh://ann@192.0.2.5:2222/~/x/y"),
    ],
)
def test_urls_work_without_the_settings_and_are_recognized_later(tmp_path, monkeypatch, url, over_ssh):
    (tmp_path / "config").write_text(SETTINGS)
    (tmp_path / "ssh").write_text(f'#!/bin/sh\nexec /usr/bin/ssh -F {tmp_path}/config "$@"\n')
    (tmp_path / "ssh").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    monkeypatch.setattr(ssh_remotes, "_resolves", lambda host: host == "forge.test")
    remote = SshRemote.parse(url)
    assert (remote.https_url(), remote.ssh_url) == ("https://forge.test/x/y.git", over_ssh)
    assert repositories_at(url) >= {"forge.test/x/y", repository_of(over_ssh)}


@pytest.mark.parametrize("url", ["https://forge.test/x", "/srv/a:b", "../x.git", "ext::program", "-v:x"])
def test_other_remotes_are_not_for_ssh(url):
    assert SshRemote.parse(url) is None


@pytest.mark.parametrize("host", ["bitbucket.org", "ssh.bitbucket.org", "altssh.bitbucket.org"])
def test_every_ssh_address_of_bitbucket_leads_to_its_web_host(host):
    assert SshRemote(host, "team/shop.git", {"hostname": host}).https_url() == "https://bitbucket.org/team/shop.git"
