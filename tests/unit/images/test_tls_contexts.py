"""Lookups at registries share the system's CAs, which are expensive to parse."""

from __future__ import annotations

import os
import ssl

from stackd.images.credentials import registry_tls_context


def test_registries_without_own_certificates_share_a_context_until_the_system_cas_change(tmp_path, monkeypatch):
    bundle = tmp_path / "cas.pem"
    bundle.touch()
    monkeypatch.setenv("SSL_CERT_FILE", str(bundle))
    shared = registry_tls_context("one.example", tmp_path)
    assert registry_tls_context("two.example", tmp_path) is shared

    (tmp_path / "certs.d" / "two.example").mkdir(parents=True)
    assert registry_tls_context("two.example", tmp_path) is not shared
    os.utime(bundle, (1, 1))
    assert registry_tls_context("one.example", tmp_path) is not shared


def test_an_insecure_registry_does_not_turn_off_the_checks_of_another(tmp_path):
    assert registry_tls_context("one.example", tmp_path, is_insecure=True).verify_mode is ssl.CERT_NONE
    secure = registry_tls_context("two.example", tmp_path)
    assert (secure.verify_mode, secure.check_hostname) == (ssl.CERT_REQUIRED, True)
