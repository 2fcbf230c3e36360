"""The Control service method that changes the cluster's settings."""

from __future__ import annotations

from stackd.api.rpc.method import Message, Unary, methods_in
from stackd.api.views import ClusterView


class IngressRequest(Message, frozen=True, kw_only=True):
    """Changes to the settings of the ingress proxies. `trust` and `distrust` add and remove trusted proxy networks.
    `middlewares` are middleware definitions in the form of Traefik labels, and replace the cluster's current ones. None leaves
    a setting unchanged.
    """

    trust: tuple[str, ...] = ()
    distrust: tuple[str, ...] = ()
    access_log: bool | None = None
    header_limit: int | None = None
    middlewares: dict[str, str] | None = None
    default_rule: str | None = None
    health_path: str | None = None
    keep_requests: bool | None = None
    entry_dns_add: tuple[str, ...] = ()
    entry_dns_remove: tuple[str, ...] = ()


class ClusterRequest(Message, frozen=True, kw_only=True):
    """Request to update the cluster's settings. None leaves a setting unchanged.

    - `address_pools` (IPv4 CIDR) and the prefix length `subnet_bits` apply to subnets allocated from now on.
    - `disallow` is removed from the host access permitted to stack files, and then `allow` is added. Each entry is an absolute
      path, or "host" for everything.
    - `acme_email` enables ACME certificates for public host names ("" disables them), from the server at `acme_directory` (""
      for the default). `acme_roots` (PEM) are the CA roots trusted for that server.
    - `acme_eab_kid` and `acme_eab_key` (base64url) bind the ACME account to an existing account at the CA.
    - `acme_challenge` is the challenge type. For dns-01, the managers run the program `acme_hook` ("" for none) to update DNS.
    - `acme_dns` is a DNS provider ("" for none) to use instead of a hook, with its options in the secret `acme_dns_secret`.
    - `backup_to` is the backup target for the cluster state, or "" for none.
    - `docker_settings` are stored only for Docker clients.
    - `audit_days` is the retention of the audit log.
    - `notify` names the secrets that hold the cluster-wide notification targets.
    - `pushed_image_retention_seconds` is the age at which unneeded pushed images are removed, or 0 to keep them.
    - `log_retention_seconds` and `log_max_bytes` limit the logs of removed tasks on each node.
    - `path_mtu` limits the size of the tasks' packets between nodes, with their encapsulation; 0 removes the limit.
    - `encrypt_traffic` sends all of the tasks' traffic between nodes through WireGuard.
    - `lost_after_seconds` is the time for which a node must be down before its data is replaced.
    """

    history: int | None = None
    rebalance: int | None = None
    address_pools: tuple[str, ...] | None = None
    subnet_bits: int | None = None
    allow: tuple[str, ...] = ()
    disallow: tuple[str, ...] = ()
    acme_email: str | None = None
    acme_directory: str = ""
    acme_roots: bytes = b""
    backup_to: str | None = None
    backup_schedule: str | None = None
    docker_settings: str | None = None
    acme_challenge: str | None = None
    acme_hook: str | None = None
    audit_days: int | None = None
    acme_eab_kid: str = ""
    acme_eab_key: str = ""
    notify: tuple[str, ...] | None = None
    pushed_image_retention_seconds: int | None = None
    log_retention_seconds: int | None = None
    log_max_bytes: int | None = None
    ingress: IngressRequest | None = None
    acme_dns: str | None = None
    acme_dns_secret: str = ""
    name: str | None = None
    dashboard: str | None = None
    path_mtu: int | None = None
    encrypt_traffic: bool | None = None
    lost_after_seconds: int | None = None

    def __repr__(self) -> str:
        return "ClusterRequest()"


UPDATE_CLUSTER = Unary("Control.UpdateCluster", ClusterRequest, ClusterView)

CLUSTER_SETTING_METHODS = methods_in(globals())
