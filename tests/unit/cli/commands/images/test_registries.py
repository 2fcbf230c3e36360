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
    assert stackd.control.requests == [LoginRequest(login=wanted)]


def test_registry_login_accepts_a_token_or_a_ca_without_a_username(
    stackd: CliRunner, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    piped(monkeypatch, "t0k3n\n")
    assert stackd("registry", "login", "shop.test", "--token", "--no-check").code == 0
    (tmp_path / "ca.pem").write_text("a certificate")
    assert stackd("registry", "login", "shop.test", "--ca", str(tmp_path / "ca.pem")).code == 0
    assert stackd.control.requests == [
        LoginRequest(login=RegistryLogin(registry="shop.test", token="t0k3n"), check=False),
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
