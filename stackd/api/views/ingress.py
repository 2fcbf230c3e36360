"""Views of the ingress's settings, routes and traffic."""

from __future__ import annotations

from stackd.api.views.base import View


class IngressSettingsView(View, frozen=True, kw_only=True):
    """The settings of the ingress proxies. `header_limit` is in bytes, and `middlewares` has the names of the cluster-wide
    Traefik middlewares.
    """

    trusted_proxies: tuple[str, ...]
    access_log: bool
    header_limit: int
    middlewares: tuple[str, ...]
    default_rule: str = ""
    health_path: str = ""
    keep_requests: bool | None = None
    """None if the leader is too old to keep any."""
    entry_dns: tuple[str, ...] = ()
    """The DNS names whose records follow the entry nodes."""


class EntryRecordView(View, frozen=True, kw_only=True):
    """An A or AAAA record for an entry node. `published` is what the DNS provider last listed, and has been so `since` then.

    `message` says why it should be withdrawn, or isn't added yet.
    """

    type: str
    address: str
    node: str
    published: bool
    since: str | None = None
    message: str = ""


class EntryNameView(View, frozen=True, kw_only=True):
    """A DNS name whose records follow the entry nodes. One that is no longer `listed` is shown until it is cleaned up.

    stackd leaves `other_addresses` alone. `error` is the reason why the last call to the DNS provider failed.
    """

    name: str
    listed: bool
    records: tuple[EntryRecordView, ...]
    other_addresses: tuple[str, ...]
    ttl_seconds: int
    error: str = ""


class RouteTrafficView(View, frozen=True, kw_only=True):
    """The traffic of one HTTP route in the last minute, summed over all entry (ingress) nodes. `responses` counts the responses
    by status class, such as "5xx". The latencies are estimates of the time until the response's headers, or None if there was
    no request.
    """

    requests_per_second: float
    responses: dict[str, int]
    latency_p50_seconds: float | None = None
    latency_p95_seconds: float | None = None
    latency_p99_seconds: float | None = None


class NameView(View, frozen=True, kw_only=True):
    """An ingress route from a host name and optional path to a service port. `message` explains why it isn't `served`, has no
    HTTPS, or can't renew its certificate.
    """

    name: str
    service: str
    port: int
    served: bool
    https: bool
    https_until: str | None = None
    message: str = ""
    https_renews_at: str | None = None
    rules: tuple[str, ...] = ()
    traffic: RouteTrafficView | None = None
