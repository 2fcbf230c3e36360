"""Certificate issuance for public host names, against the pebble ACME server in a private network namespace."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.fakes.ingress_namespace import run_scenario

pytestmark = pytest.mark.needs("root", "net", "haproxy", "pebble")


def test_acme_order_survives_leader_failures_and_counts_failed_validations(tmp_path: Path) -> None:
    found = run_scenario(Path(__file__).with_name("acme_scenario.py"), tmp_path)

    assert "--acme-eab-kid" in found["unbound"]["trouble"]

    elsewhere = found["elsewhere"]
    assert "waiting for DNS: the name resolves to 192.0.2.77, but this cluster is at 192.0.2.1" in elsewhere["trouble"]
    assert (elsewhere["ordered"], elsewhere["attempts"], elsewhere["wait"]) == (0, 0, 30), "no order is placed"

    assert not found["died_after_2"]["certificate"]
    assert found["died_after_3"]["certificate"]
    assert found["died_after_3"]["ordered"] == found["died_after_2"]["ordered"], "the next leader resumes the order"
    assert found["renewed"]["ordered"] == found["died_after_3"]["ordered"] + 1
    assert "Pebble" in found["https"]
    assert "app.example.com" in found["https"]

    refused = found["refused"]
    assert "the ACME server rejected the request" in refused["trouble"]
    assert (refused["certificate"], refused["attempts"], refused["wait"]) == (False, 1, 60)
    assert found["too_early"] == refused
    assert found["again"]["certificate"]

    assert "Pebble" in found["https_while_asked_by_tls"], "tls-alpn-01 and HTTPS share the port"
    assert found["by_tls"]["ordered"] == found["again"]["ordered"] + 1
    assert (found["by_tls"]["certificate"], found["by_tls"]["trouble"]) == (True, "")

    assert "no key for the zone" in found["hook_fails"]["trouble"]
    assert found["hook_fails"]["attempts"] == 0, "no validation was requested"
    assert found["by_dns"]["certificate"]
    assert found["by_dns"]["ordered"] == found["hook_fails"]["ordered"], "the order is resumed"
    assert found["hook"] == ["present", "present", "cleanup"]
    assert found["left_in_dns"] == ""
    assert "*.example.com" in found["star"]
