"""Tests that git credentials are validated and never displayed."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from stackd.base.errors import StackdError
from stackd.gitops.git.credentials import CredentialFiles, Credentials, check_credentials
from stackd.gitops.git.remote import Remote, validate_remote
from tests.support.pki.certificates import Authority

SSH = validate_remote("git@git.test:ops.git", allow_local=False)
HTTPS = validate_remote("https://git.test/ops.git", allow_local=False)
HOSTS = "git.test ssh-ed25519 AAAA\n"


def a_key(folder: Path, *options: str, passphrase: str = "") -> str:
    """Generate a private key. It is short, because an RSA key of the default length takes a second."""
    subprocess.run(["ssh-keygen", "-q", "-b", "1024", "-N", passphrase, *options, "-f", folder / "key"], check=True)
    return (folder / "key").read_text()


@pytest.mark.needs("ssh-keygen")
@pytest.mark.parametrize("options", [("-t", "ed25519"), ("-t", "rsa", "-m", "PEM"), ("-t", "rsa", "-m", "PKCS8")])
def test_ssh_key_is_accepted_only_without_a_passphrase(tmp_path: Path, options: tuple[str, ...]) -> None:
    check_credentials(Credentials(ssh_key=a_key(tmp_path, *options), known_hosts=HOSTS), SSH)
    (tmp_path / "key").unlink()
    locked = Credentials(ssh_key=a_key(tmp_path, *options, passphrase="secret"), known_hosts=HOSTS)
    with pytest.raises(StackdError, match="passphrase"):
        check_credentials(locked, SSH)


@pytest.mark.parametrize(
    ("given", "remote", "why"),
    [
        (Credentials(ssh_key="ssh-ed25519 AAAA ann", known_hosts=HOSTS), SSH, "not a private key"),
        (Credentials(token="t"), SSH, "token cannot be used"),
        (Credentials(ssh_key="x"), HTTPS, "ssh key cannot be used"),
        (Credentials(token="one\ntwo"), HTTPS, "must be a single line"),
        (Credentials(token="t", user="a\nb"), HTTPS, "must be a single line"),
        (Credentials(authority="no certificate"), HTTPS, "CA certificate"),
        (Credentials(token="t"), Remote("/srv/ops", "file"), "token cannot be used"),
    ],
)
def test_unusable_git_credentials_are_rejected_with_a_reason(given: Credentials, remote: Remote, why: str) -> None:
    with pytest.raises(StackdError, match=why) as refused:
        check_credentials(given, remote)
    assert refused.value.code == "source.credentials.bad"
    assert refused.value.hint


@pytest.mark.needs("ssh-keygen")
def test_ssh_key_requires_known_hosts(tmp_path: Path) -> None:
    with pytest.raises(StackdError, match="host key"):
        check_credentials(Credentials(ssh_key=a_key(tmp_path, "-t", "ed25519")), SSH)


def test_credentials_repr_and_git_settings_do_not_contain_the_token(tmp_path: Path) -> None:
    root = Authority(tmp_path).certificate.read_text()
    given = Credentials(token="t0k3n", authority=root)
    check_credentials(given, HTTPS)
    assert repr(given) == "Credentials(token, CA certificate)"
    opened = CredentialFiles(given, HTTPS)
    try:
        assert "t0k3n" not in opened.settings + opened.ssh
        assert '[credential "https://git.test"]' in opened.settings
    finally:
        opened.close()
