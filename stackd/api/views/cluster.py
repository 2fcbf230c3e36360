"""Views of the cluster's settings, certificate authority and users."""

from __future__ import annotations

import msgspec

from stackd.api.views.base import View
from stackd.api.views.ingress import IngressSettingsView
from stackd.api.views.volumes import BackupView


class EncryptionView(View, frozen=True, kw_only=True):
    """The encryption of all of the tasks' traffic between nodes.

    - `setting`: what a user has asked for, or None if nobody has decided.
    - `stage`: "off", "checking", "switching" or "on". Only "on" rules out clear text.
    - `is_settled`: the stage is the one that the setting asks for.
    - `waits`: some of the nodes that the next stage waits for, each with its reason.
    - `hint`: what a user must do for the switch to continue, or "".
    """

    setting: bool | None
    stage: str
    is_settled: bool
    waits: tuple[str, ...] = ()
    hint: str = ""


class ClusterView(View, frozen=True, kw_only=True):
    """The cluster's settings.

    - `rebalance_tasks`: how many tasks are moved at a time when a node joins or returns; 0 disables rebalancing.
    - `address_pools`: networks without explicit subnets get a /`subnet_bits` subnet from these.
    - `allowed`: what stack files from git or from users with the deployer role may use on a host: absolute paths, or "host" for
      everything.
    - `backup_to`: the repository that the cluster state is backed up to, or "" for none.
    - `audit_days`: the retention of the audit log, or 0 until all managers support it.
    - `notify`: the secrets that hold the cluster-wide notification targets.
    - `path_mtu`: the size limit of the tasks' packets between nodes, or 0 if nodes only measure it.
    - `lost_after_seconds`: the time for which a node must be down before its data is replaced.
    """

    id: str
    history_limit: int
    rebalance_tasks: int
    address_pools: tuple[str, ...]
    subnet_bits: int
    allowed: tuple[str, ...] = ("host",)
    acme_email: str = ""
    acme_directory: str = ""
    backup_to: str = ""
    backup_schedule: str = ""
    last_backup: BackupView | None = None
    acme_challenge: str = ""
    acme_hook: str = ""
    acme_dns: str = ""
    acme_dns_secret: str = ""
    audit_days: int = 0
    acme_eab_kid: str = ""
    notify: tuple[str, ...] = ()
    pushed_image_retention_seconds: int = 0
    ingress: IngressSettingsView | None = None
    log_retention_seconds: int = 0
    log_max_bytes: int = 0
    name: str = ""
    dashboard_url: str = ""
    path_mtu: int = 0
    encryption: EncryptionView | None = None
    lost_after_seconds: int = 0


class RootRotationView(View, frozen=True, kw_only=True):
    """A root CA rotation in progress. `behind` lists the nodes that still use the old root."""

    digest: str
    started_at: str | None
    behind: tuple[str, ...]


class ClusterInfoView(View, frozen=True, kw_only=True):
    """A summary of the cluster. `root_digest` is the root CA digest in join tokens, or "" if the cluster has no
    certificates.
    """

    cluster: ClusterView
    leader: str
    managers: tuple[str, ...]
    nodes: int
    nodes_ready: int
    autolock: bool
    root_digest: str
    certificate_life_seconds: int
    rotation: RootRotationView | None
    root_expires_at: str | None = None


class UserView(View, frozen=True, kw_only=True):
    """A remote user. `role` is viewer | deployer | admin.

    `stacks` is None unless the user is limited to some stacks. Those stacks may serve the host names in `hosts`, mount the
    `allowed` host paths and, with `decrypts`, use SOPS-encrypted files. `issuer` and `claims` describe the OIDC tokens that may
    log in as the user. `expires_at` is the expiry of the user's latest certificate, if it is known. With `may_exec`, the
    user may run commands in those stacks.
    """

    name: str
    role: str
    created_at: str | None
    stacks: tuple[str, ...] | None = None
    hosts: tuple[str, ...] = ()
    allowed: tuple[str, ...] = ()
    decrypts: bool = False
    issuer: str = ""
    claims: dict[str, str] = msgspec.field(default_factory=dict)
    expires_at: str | None = None
    may_exec: bool = False


class CallerView(View, frozen=True, kw_only=True):
    """The identity of the caller. `role` is viewer | deployer | admin."""

    name: str
    role: str
