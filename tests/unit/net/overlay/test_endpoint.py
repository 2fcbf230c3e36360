"""IPv6 on a container's interface, where Docker has disabled it."""

import os

import pytest

from stackd.net.overlay import endpoint


@pytest.mark.parametrize(("before", "is_written"), [("1\n", True), ("0\n", False)])
def test_ipv6_is_enabled_without_a_needless_write_to_the_sysctl(tmp_path, monkeypatch, before, is_written):
    setting = tmp_path / "disable_ipv6"
    setting.write_text(before)
    os.utime(setting, (0, 0))
    monkeypatch.setattr(endpoint, "Path", lambda *parts: tmp_path / parts[-1])
    endpoint._allow_v6("eth1")
    assert setting.read_text().strip() == "0"
    assert bool(setting.stat().st_mtime) is is_written
