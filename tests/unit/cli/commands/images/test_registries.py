"""Tests of the `stackd registry` commands."""

from __future__ import annotations

import io
from pathlib import Path

import pytest

from stackd.api.control.registries import LOG_IN, LOG_OUT, REGISTRIES, LoginRequest, LogoutRequest, Registries, RegistryView
from stackd.api.rpc.method import Empty
from stackd.images.logins import RegistryLogin
from tests.support.fakes.cli_runner import CliRunner

SHOP = RegistryView(name="shop.test:5000", user="ann", credentials=("password",), changed_at="2026-05-01T11:55:00.000Z")


@pytest.fixture(autouse=True)
def _answers(stackd: CliRunner) -> None:
    stackd.control.handlers |= {
        LOG_IN: lambda _: SHOP,
        LOG_OUT: lambda _: Empty(),
        REGISTRIES: lambda _: Registries(items=(SHOP,)),
    }


def piped(monkeypatch: pytest.MonkeyPatch, text: str) -> None:
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(text.encode())))


def test_registry_login_reads_the_password_from_stdin_and_never_prints_it(
    stackd: CliRunner, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    (tmp_path / "ca.pem").write_text("a certificate")
    piped(monkeypatch, "s3cret\n")
    done = stackd("registry", "login", "shop.test:5000", "-u", "ann", "--ca", str(tmp_path / "ca.pem"))
    assert done.out == "shop.test:5000: password\n"
    assert "s3cret" not in done.out + done.err
    wanted = RegistryLogin(registry="shop.test:5000", user="ann", password="s3cret", authority="a certificate")
    assert stackd.control.requests == [REGISTRIES, LoginRequest(login=wanted)]


def test_registry_login_accepts_a_token_or_a_ca_without_a_username(
    stackd: CliRunner, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    piped(monkeypatch, "t0k3n\n")
    assert stackd("registry", "login", "shop.test", "--token", "--no-check").code == 0
    (tmp_path / "ca.pem").write_text("a certificate")
    assert stackd("registry", "login", "shop.test", "--ca", str(tmp_path / "ca.pem")).code == 0
    assert stackd.control.requests == [
        REGISTRIES,
        LoginRequest(login=RegistryLogin(registry="shop.test", token="t0k3n"), check=False),
        REGISTRIES,
        LoginRequest(login=RegistryLogin(registry="shop.test", authority="a certificate")),
    ]


@pytest.mark.parametrize("options", [(), ("-u", "ann", "--token")])
def test_registry_login_with_missing_or_conflicting_options_is_a_usage_error(
    stackd: CliRunner, options: tuple[str, ...]
) -> None:
    assert stackd("registry", "login", "shop.test", *options).code == 64
    assert stackd.control.requests == []


def test_registry_ls_lists_logins_and_logout_removes_one(stackd: CliRunner) -> None:
    assert stackd("registry", "ls").out == (
        "REGISTRY         USER   CREDENTIALS   CHANGED\nshop.test:5000   ann    password      5 minutes ago\n"
    )
    assert stackd("registry", "logout", "shop.test:5000").out == "shop.test:5000\n"
    assert stackd.control.requests[-1] == LogoutRequest(registry="shop.test:5000")


def stored_logins(stackd: CliRunner) -> int:
    return sum(isinstance(request, LoginRequest) for request in stackd.control.requests)


@pytest.mark.parametrize("name", ["https://index.docker.io/v1/", "shop.test:5000/", "https://shop.test:5000/v2/"])
def test_registry_login_accepts_the_address_of_a_registry(stackd: CliRunner, monkeypatch: pytest.MonkeyPatch, name) -> None:
    piped(monkeypatch, "s3cret\n")
    assert stackd("registry", "login", name, "-u", "ann").code == 0


@pytest.mark.parametrize(
    "command", ["login shop.test:5000/blog -u ann", "login https://ghcr.io/v2/a --token", "logout a.test a.test/b"]
)
def test_a_path_in_a_registry_is_refused(stackd: CliRunner, command: str) -> None:
    assert "registry.name.bad" in stackd("registry", *command.split()).err
    assert stackd.control.requests == []


@pytest.mark.parametrize(
    ("user", "credential", "options", "is_refused"),
    [
        ("ann", "password", "-u Ann", False),
        ("", "token", "--token", False),
        ("", "CA certificate", "-u bob", False),
        ("ann", "password", "-u bob", True),
        ("ann", "password", "--token", True),
        ("ann", "password", "--ca -", True),
        ("", "token", "-u bob", True),
    ],
)
def test_only_another_users_login_needs_replace(stackd: CliRunner, monkeypatch, user, credential, options, is_refused) -> None:
    present = RegistryView(name="docker.io", user=user, credentials=(credential,), changed_at=None)
    stackd.control.handlers[REGISTRIES] = lambda _: Registries(items=(SHOP, present))
    command = ("registry", "login", "index.docker.io", *options.split())
    piped(monkeypatch, "s3cret\n")
    done = stackd(*command)
    assert (done.code, stored_logins(stackd)) == ((3, 0) if is_refused else (0, 1))
    assert ("--replace" in done.err) == is_refused
    piped(monkeypatch, "s3cret\n")
    assert stackd(*command, "--replace").code == 0
