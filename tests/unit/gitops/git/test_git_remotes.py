from __future__ import annotations

import pytest

from stackd.base.errors import StackdError
from stackd.gitops.git.remote import validate_path, validate_ref, validate_remote


@pytest.mark.parametrize(
    ("url", "protocol", "name"),
    [
        ("https://git.example/team/infra.git", "https", "infra"),
        ("ssh://git@git.example:2222/team/infra", "ssh", "infra"),
        ("git@git.example:team/infra.git", "ssh", "infra"),
        ("git.example:infra", "ssh", "infra"),
        ("http://127.0.0.1:8080/infra.git", "http", "infra"),
        ("git://localhost/infra.git/", "git", "infra"),
        ("file:///srv/git/infra.git", "file", "infra"),
        ("/srv/git/infra", "file", "infra"),
    ],
)
def test_common_remote_urls_yield_protocol_and_repository_name(url: str, protocol: str, name: str) -> None:
    remote = validate_remote(url, allow_local=True)
    assert (remote.protocol, remote.name) == (protocol, name)


@pytest.mark.parametrize(
    "url",
    [
        "",
        "--upload-pack=touch /tmp/x",
        "-oProxyCommand=x:y",
        "ext::sh -c id",
        "fd::17",
        "ssh://-oProxyCommand=id/x",
        "http://git.example/infra.git",
        "git://git.example/infra.git",
        "ftp://git.example/infra.git",
        "https:///infra.git",
        "https://git.example/a\nb",
        " https://git.example/a",
        "https://[::1/infra.git",
        "file://elsewhere/infra",
    ],
)
def test_unsafe_or_malformed_remote_url_is_rejected(url: str) -> None:
    with pytest.raises(StackdError) as caught:
        validate_remote(url, allow_local=True)
    assert caught.value.code == "source.url.bad"


@pytest.mark.parametrize("url", ["/srv/git/infra", "infra", "file:///srv/git/infra"])
def test_git_repository_on_the_local_host_is_rejected_unless_explicitly_allowed(url: str) -> None:
    with pytest.raises(StackdError) as caught:
        validate_remote(url, allow_local=False)
    assert caught.value.code == "source.url.bad"


def test_password_in_remote_url_is_rejected_and_not_echoed() -> None:
    with pytest.raises(StackdError) as caught:
        validate_remote("https://bot:hunter2@git.example/infra.git", allow_local=True)
    assert caught.value.code == "source.url.secret"
    assert "hunter2" not in str(caught.value)


@pytest.mark.parametrize("ref", ["", "main", "release/1.2", "v1.0", "refs/heads/main", "a" * 40])
def test_valid_git_refs_are_accepted(ref: str) -> None:
    assert validate_ref(ref) == ref


@pytest.mark.parametrize("ref", ["-f", "a..b", "a b", "a:b", "main^", "x.lock", "a\n", "/a", "a/", "*", "@{u}"])
def test_malformed_git_ref_is_rejected(ref: str) -> None:
    with pytest.raises(StackdError) as caught:
        validate_ref(ref)
    assert caught.value.code == "source.ref.bad"


@pytest.mark.parametrize(("path", "normal"), [("", ""), (".", ""), ("deploy/", "deploy"), ("a/../b", "b"), ("./a/b", "a/b")])
def test_repository_path_is_normalized(path: str, normal: str) -> None:
    assert validate_path(path) == normal


@pytest.mark.parametrize("path", ["..", "/etc", "a/../../b"])
def test_path_outside_the_repository_is_rejected(path: str) -> None:
    with pytest.raises(StackdError) as caught:
        validate_path(path)
    assert caught.value.code == "source.path.bad"
