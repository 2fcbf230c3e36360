"""A public host name gets its certificate from an authority, here from pebble at an address of the test's own."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.fakes.ingress_namespace import told_alone

pytestmark = pytest.mark.needs("root", "net", "haproxy", "pebble")


def test_a_name_gets_a_certificate_whatever_happens_to_the_leader_and_refusals_are_counted(tmp_path: Path) -> None:
    found = told_alone(Path(__file__).with_name("acme_story.py"), tmp_path)

    elsewhere = found["elsewhere"]
    assert "waits for DNS: it points to 192.0.2.77, this cluster is 192.0.2.1" in elsewhere["trouble"]
    assert (elsewhere["ordered"], elsewhere["attempts"], elsewhere["wait"]) == (0, 0, 30), "the authority isn't asked"

    assert not found["died_after_2"]["certificate"]
    assert found["died_after_3"]["certificate"]
    assert found["died_after_3"]["ordered"] == found["died_after_2"]["ordered"], "the next leader goes on with the order"
    assert found["renewed"]["ordered"] == found["died_after_3"]["ordered"] + 1
    assert "Pebble" in found["https"]
    assert "app.example.com" in found["https"]

    refused = found["refused"]
    assert "the authority refused" in refused["trouble"]
    assert (refused["certificate"], refused["attempts"], refused["wait"]) == (False, 1, 60)
    assert found["too_early"] == refused
    assert found["again"]["certificate"]

    assert "Pebble" in found["https_while_asked_by_tls"], "authorities and browsers share the port"
    assert found["by_tls"]["ordered"] == found["again"]["ordered"] + 1
    assert (found["by_tls"]["certificate"], found["by_tls"]["trouble"]) == (True, "")

    assert "no key for the zone" in found["hook_fails"]["trouble"]
    assert found["hook_fails"]["attempts"] == 0, "the authority wasn't asked"
    assert found["by_dns"]["certificate"]
    assert found["by_dns"]["ordered"] == found["hook_fails"]["ordered"], "the order is gone on with"
    assert found["hook"] == ["present", "present", "cleanup"]
    assert found["left_in_dns"] == ""
    assert "*.example.com" in found["star"]
