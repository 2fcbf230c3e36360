"""What opens a repository: refused where it can't, and shown nowhere."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from stackd.base.errors import StackdError
from stackd.gitops.credentials import Credentials, Opened, check_credentials
from stackd.gitops.remote import Remote, checked_remote
from tests.support.pki.certificates import Authority

SSH = checked_remote("git@git.test:ops.git", allow_local=False)
HTTPS = checked_remote("https://git.test/ops.git", allow_local=False)
HOSTS = "git.test ssh-ed25519 AAAA\n"


def a_key(folder: Path, *options: str, passphrase: str = "") -> str:
    subprocess.run(["ssh-keygen", "-q", "-N", passphrase, *options, "-f", folder / "key"], check=True)
    return (folder / "key").read_text()


@pytest.mark.parametrize("options", [("-t", "ed25519"), ("-t", "rsa", "-m", "PEM"), ("-t", "rsa", "-m", "PKCS8")])
def test_a_key_without_a_passphrase_opens_a_repository_and_one_with_doesnt(tmp_path: Path, options: tuple[str, ...]) -> None:
    check_credentials(Credentials(ssh_key=a_key(tmp_path, *options), known_hosts=HOSTS), SSH)
    (tmp_path / "key").unlink()
    locked = Credentials(ssh_key=a_key(tmp_path, *options, passphrase="secret"), known_hosts=HOSTS)
    with pytest.raises(StackdError, match="passphrase"):
        check_credentials(locked, SSH)


@pytest.mark.parametrize(
    ("given", "remote", "why"),
    [
        (Credentials(ssh_key="ssh-ed25519 AAAA ann", known_hosts=HOSTS), SSH, "no private key"),
        (Credentials(token="t"), SSH, "takes no token"),
        (Credentials(ssh_key="x"), HTTPS, "takes no ssh key"),
        (Credentials(token="one\ntwo"), HTTPS, "more than one line"),
        (Credentials(token="t", user="a\nb"), HTTPS, "more than one line"),
        (Credentials(authority="no certificate"), HTTPS, "CA certificate"),
        (Credentials(token="t"), Remote("/srv/ops", "file"), "takes no token"),
    ],
)
def test_what_cant_open_a_repository_is_refused_with_the_reason(given: Credentials, remote: Remote, why: str) -> None:
    with pytest.raises(StackdError, match=why) as refused:
        check_credentials(given, remote)
    assert refused.value.code == "source.credentials.bad"
    assert refused.value.hint


def test_a_key_needs_the_servers_host_key(tmp_path: Path) -> None:
    with pytest.raises(StackdError, match="host key"):
        check_credentials(Credentials(ssh_key=a_key(tmp_path, "-t", "ed25519")), SSH)


def test_credentials_show_what_they_are_and_not_what_they_hold(tmp_path: Path) -> None:
    root = Authority(tmp_path).certificate.read_text()
    given = Credentials(token="t0k3n", authority=root)
    check_credentials(given, HTTPS)
    assert repr(given) == "Credentials(token, CA certificate)"
    opened = Opened(given, HTTPS)
    try:
        assert "t0k3n" not in opened.settings + opened.ssh
        assert '[credential "https://git.test"]' in opened.settings
    finally:
        opened.close()
