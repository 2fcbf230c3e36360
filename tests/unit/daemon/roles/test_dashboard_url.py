"""The dashboard URL that commit statuses link to."""

import pytest

from stackd.daemon.options import UpOptions
from stackd.daemon.roles.dashboard_url import dashboard_url


@pytest.mark.parametrize(
    ("address", "url", "expected"),
    [
        ("", "", ""),
        ("127.0.0.1:8443", "", ""),
        ("127.0.0.1:8443", "https://ui.test", "https://ui.test/"),
        ("0.0.0.0:8443", "", "https://192.0.2.1:8443/"),
        ("[::]:8443", "", ""),
        ("[2001:db8::1]:8443", "", "https://[2001:db8::1]:8443/"),
    ],
)
def test_link_names_an_address_that_other_hosts_can_reach(tmp_path, address, url, expected):
    assert dashboard_url(UpOptions(data_dir=tmp_path, page_address=address, page_url=url), "192.0.2.1:2377") == expected
