"""The dashboard's address for links that other people follow."""

from __future__ import annotations

from stackd.api.transport.addresses import ManagerAddress, listens_on
from stackd.daemon.options import UpOptions


def dashboard_url(options: UpOptions, advertise: str, origins: tuple[str, ...] = ()) -> str:
    """Return the dashboard's URL at the cluster's `origins`, or else at this node, or "" if other hosts can't reach one."""
    if origins:
        return f"{origins[0]}/"
    if not options.page_address:
        return ""
    if options.page_url:
        return f"{options.page_url.rstrip('/')}/"
    address = ManagerAddress.parse(options.page_address)
    host = address.host
    if host in ("", "0.0.0.0", "::"):
        host = ManagerAddress.parse(advertise).host if advertise else ""
    if host in ("", "localhost", "::1") or host.startswith("127.") or not listens_on(address.host, host):
        return ""
    return f"https://{f'[{host}]' if ':' in host else host}:{address.port}/"
