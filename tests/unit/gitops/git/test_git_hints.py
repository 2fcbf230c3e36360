"""Tests that each common git failure has its own hint."""

from __future__ import annotations

import pytest

from stackd.gitops.git.hints import hint_for_git_error, is_host_outage

URL = "git@git.example.org:you/ops.git"


@pytest.mark.parametrize(
    ("words", "step"),
    [
        (
            "No ED25519 host key is known for git.example.org and you have requested strict checking",
            "`ssh-keyscan git.example.org > FILE`",
        ),
        ("git@git.example.org: Permission denied (publickey); Could not read from remote repository", "as a deploy key"),
        ("Authentication failed for 'https://git.example.org/ops.git/'", "`stackd source update ops --token-file FILE`"),
        ("could not read Username for 'https://git.example.org': terminal prompts disabled", "--token-file"),
        ("unable to access 'https://git.example.org/': server certificate verification failed", "--ca FILE"),
        ("repository 'https://git.example.org/certificates.git/' not found", "check the URL"),
        ("ssh: connect to host git.example.org port 22: Connection refused", "that the managers can reach the server"),
        ("unable to access 'https://git.example.org/': Could not resolve host: git.example.org", "`stackd sync ops`"),
    ],
)
def test_git_error_hint_matches_the_cause(words: str, step: str) -> None:
    assert step in hint_for_git_error("ops", URL, "source.git.failed", f"git ls-remote: {words}")


@pytest.mark.parametrize(
    ("url", "arguments"),
    [
        ("ssh://git@git.example.org:2222/ops.git", "-p 2222 git.example.org"),
        ("ssh://git.example.org/ops.git", "git.example.org"),
        ("ssh://git@[2001:db8::1]:2222/ops.git", "-p 2222 2001:db8::1"),
        ("git@git.example.org:2222/ops.git", "git.example.org"),  # in this form, 2222 is a directory
        ("ssh://a+b@git.example.org/ops.git", "[-p PORT] HOST"),
    ],
)
def test_host_key_hint_scans_the_port_of_the_url(url: str, arguments: str) -> None:
    hint = hint_for_git_error("ops", url, "source.git.failed", "Host key verification failed")
    assert f"`ssh-keyscan {arguments} > FILE`" in hint


def test_no_hint_for_an_unknown_or_non_git_error() -> None:
    assert hint_for_git_error("ops", URL, "source.git.failed", "git fetch: early EOF") == ""
    assert hint_for_git_error("ops", URL, "spec.file.missing", "shop.yaml:3:1: the file does not exist") == ""


@pytest.mark.parametrize(
    ("code", "words", "is_outage"),
    [
        ("source.git.failed", "unable to access 'https://git.example.org/': The requested URL returned error: 503", True),
        ("source.git.failed", "unable to access 'https://git.example.org/': Empty reply from server", True),
        ("source.git.timeout", "git fetch timed out after 120 s", True),
        ("source.git.failed", "unable to access 'https://git.example.org/': The requested URL returned error: 403", False),
        ("source.git.failed", "Permission denied (publickey); Connection closed by remote host", False),
        ("spec.key.unknown", 'unknown key "unreachable"', False),
    ],
)
def test_only_a_host_that_fails_or_is_silent_has_an_outage(code: str, words: str, is_outage: bool) -> None:
    assert is_host_outage(code, words) is is_outage
