"""The values of `x-stackd.confirm`. `spec.compose.keys` applies the keys that they name."""

from stackd.spec.plain.table import OPT_IN_KEYS

NAMESPACE_KEYS = {"pid": "pid", "ipc": "ipc", "cgroupns_mode": "cgroup", "userns_mode": "userns"}
"""Maps Compose keys such as `pid` to the kernel namespace that a task shares with its node if the key's value is `host`."""

ADDRESS_KEYS = ("ipv4_address", "ipv6_address", "mac_address")

CONFIRMABLE = (
    "container_name",
    "domainname",
    "expose",
    *ADDRESS_KEYS,
    "links",
    "network_mode",
    "restart",
    *NAMESPACE_KEYS,
    *OPT_IN_KEYS,
)
"""The Compose keys that earlier releases ignored, and that a service can enable by listing them in `x-stackd.confirm`."""
