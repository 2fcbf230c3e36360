"""The one table of what a cluster file can declare. Its reader, writer and schema, and the commands' options, follow from it.

A file consists of entries, which are named by a path such as `settings.acme` or `users.ann`.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from stackd.base.time import DAY, MINUTE
from stackd.spec.cluster_file.columns import Key, Kind

CLUSTER_FILE = ".stackd-cluster.yaml"

Entries = Mapping[str, Any]
"""The values of entries by path. A group is a dict with all of its keys. Only the contents of files are bytes."""


def _group(name: str, help: str, *keys: Key, many: bool = False) -> Key:
    return Key(name, Kind.GROUP, help, keys=keys, many=many)


_LABELS = Key("labels", Kind.PAIRS, "Labels, by name.")
_TEMPLATE = Key("template_driver", Kind.TEXT, "Expand the content as a template.", field="template", choices=("golang",))
_AGE_KEYS = Key("age_keys", Kind.PASSWORD, "Private age keys that decrypt the stacks' files, one on each line, oldest first.")
_AUTHORITY = Key("ca", Kind.TEXT, "CA certificate (PEM) of a server that uses a private CA.", field="authority")

SETTINGS = _group(
    "settings",
    "Settings of `stackd cluster update`. One that is not listed keeps its value.",
    Key("name", Kind.TEXT, "Name of the cluster, which the dashboard shows ('' removes it).", "--name", "NAME"),
    Key(
        "dashboard",
        Kind.TEXT,
        "Serve the dashboard on the entry nodes under this host name (`off` to disable).",
        "--dashboard",
        "HOST",
    ),
    Key(
        "rebalance",
        Kind.INTEGER,
        "Move N tasks at a time to a node that joins or recovers (0 to disable).",
        "--rebalance",
        "N",
        field="rebalance_tasks",
    ),
    Key("audit_days", Kind.INTEGER, "Number of days to keep audit log entries.", "--audit-days", "N", unset=90),
    Key("history", Kind.INTEGER, "Number of task records to keep per slot.", "--history", "N", field="history_limit", unset=5),
    _group(
        "addresses",
        "Addresses of new networks.",
        Key(
            "pools",
            Kind.TEXT,
            "Address pool for the subnets of new networks (repeatable; replaces the current pools).",
            "--default-addr-pool",
            "CIDR",
            field="address_pools",
            many=True,
            unset=("10.0.0.0/8",),
        ),
        Key(
            "mask_length",
            Kind.INTEGER,
            "Prefix length of new subnets.",
            "--default-addr-pool-mask-length",
            "BITS",
            field="subnet_bits",
            unset=20,
        ),
    ),
    Key(
        "path_mtu",
        Kind.INTEGER,
        "Size of the largest IP packet that passes between nodes, for paths that silently drop larger ones (default: 0, "
        "measure it).",
        "--path-mtu",
        "BYTES",
    ),
    Key(
        "encrypt_traffic",
        Kind.BOOLEAN,
        "Encrypt all of the tasks' traffic between nodes with WireGuard, on 2378/udp. A new cluster does. Turning it off "
        "explicitly ends the warning about public addresses.",
        "--encrypt-traffic/--no-encrypt-traffic",
        field="encrypts_traffic",
        unset=None,
    ),
    Key(
        "cert_expiry",
        Kind.DURATION,
        "Validity period of newly issued node certificates.",
        "--cert-expiry",
        field="certificate_life_ns",
        unset=90 * DAY,
    ),
    Key(
        "allow",
        Kind.TEXT,
        "Allow stacks from git or from users with the deployer role to use a host path; `host` allows all host access"
        " (repeatable).",
        "--allow-add",
        "PATH",
        many=True,
        unset=None,
    ),
    _group(
        "backup",
        "Backups of the cluster state; {} disables them.",
        Key(
            "to",
            Kind.TEXT,
            "Backup target for scheduled backups of the cluster state (`off` to disable).",
            "--backup-to",
            "TARGET",
        ),
        Key(
            "schedule",
            Kind.TEXT,
            'Backup schedule, in UTC (default: "0 4 * * *").',
            "--backup-schedule",
            "CRON",
            unset="0 4 * * *",
        ),
    ),
    Key(
        "notify",
        Kind.TEXT,
        "Send notifications of all cluster problems to the URL in this secret (repeatable; replaces the current "
        "targets; `off` to disable).",
        "--notify",
        "SECRET",
        many=True,
    ),
    Key(
        "pushed_image_retention",
        Kind.DURATION,
        "Remove pushed images after this time, such as 720h, unless a service or rollback needs them (default: 0, keep all).",
        "--pushed-image-retention",
        field="pushed_image_retention_ns",
    ),
    Key(
        "lost_after",
        Kind.DURATION,
        "Time for which a node must be down before stackd replaces its data, as for `when_lost: restore` (default: 10m; at "
        "least 2m).",
        "--lost-after",
        field="lost_after_ns",
        unset=10 * MINUTE,
    ),
    Key(
        "log_retention",
        Kind.DURATION,
        "Time to keep the logs of removed tasks (default: 7d; 0 keeps none).",
        "--log-retention",
        field="log_retention_ns",
        unset=7 * DAY,
    ),
    Key(
        "log_max_size",
        Kind.SIZE,
        "Disk space for the logs of removed tasks on each node (default: 1g).",
        "--log-max-size",
        field="log_max_bytes",
        unset=1 << 30,
    ),
    _group(
        "acme",
        "Certificates for public host names; {} disables them.",
        Key(
            "email",
            Kind.TEXT,
            "Enable ACME certificates for public host names with this contact address, and accept the CA's terms (`off` "
            "to disable).",
            "--acme-email",
            "ADDRESS",
        ),
        Key("directory", Kind.TEXT, "ACME directory URL (default: Let's Encrypt).", "--acme-directory", "URL"),
        Key("roots", Kind.TEXT, "Additional root certificates to trust for the ACME server.", "--acme-roots"),
        Key(
            "eab_kid",
            Kind.TEXT,
            "Key ID for a CA that requires external account binding.",
            "--acme-eab-kid",
            "ID",
            field="eab_key_id",
        ),
        Key("eab_key", Kind.PASSWORD, "File with the HMAC key for --acme-eab-kid (- for stdin).", "--acme-eab-key-file"),
        Key(
            "challenge",
            Kind.TEXT,
            "ACME challenge type, validated on port 80, on port 443 or in DNS respectively (default: http-01).",
            "--acme-challenge",
            choices=("http-01", "tls-alpn-01", "dns-01"),
        ),
        Key(
            "hook",
            Kind.TEXT,
            "Program that updates DNS records for dns-01 and wildcard names; must exist on all managers (`off` to remove).",
            "--acme-hook",
            "PROGRAM",
        ),
        Key(
            "dns",
            Kind.TEXT,
            "DNS provider for dns-01, wildcard names and --entry-dns-add, such as cloudflare (`off` to remove).",
            "--acme-dns",
            "PROVIDER",
            field="dns_provider",
        ),
        Key("dns_secret", Kind.TEXT, "Secret with that provider's options (default: acme-dns).", "--acme-dns-secret", "NAME"),
    ),
    _group(
        "ingress",
        "Settings of the proxies on the entry nodes.",
        Key(
            "trusted_proxies",
            Kind.TEXT,
            "Trust the X-Forwarded-* headers from a CDN or load balancer in this network (repeatable).",
            "--trusted-proxy-add",
            "CIDR",
            many=True,
        ),
        Key(
            "middlewares",
            Kind.FILE,
            "Traefik dynamic configuration (YAML or TOML) with middlewares that any HTTP route may use (repeatable; "
            "replaces the current ones; `off` to remove them).",
            "--middlewares",
            "FILE",
        ),
        Key(
            "default_rule",
            Kind.TEXT,
            "Traefik's defaultRule, for routers without a rule. It applies from each service's next change ('' removes it).",
            "--default-rule",
            "RULE",
        ),
        Key(
            "access_log",
            Kind.BOOLEAN,
            "Log each HTTP request to access.log on the entry (ingress) nodes.",
            "--access-log/--no-access-log",
        ),
        Key(
            "keep_requests",
            Kind.BOOLEAN,
            "Keep failed and slow HTTP requests for seven days, for `stackd logs --requests` (default: on). Turning it off "
            "deletes them.",
            "--keep-requests/--no-keep-requests",
            unset=True,
        ),
        Key(
            "header_limit",
            Kind.SIZE,
            "Largest size of a request's or response's headers (default: 56k).",
            "--header-limit",
            "SIZE",
            unset=56 << 10,
        ),
        Key(
            "health_path",
            Kind.TEXT,
            "Path, such as /.stackd/health, at which each entry node tells a load balancer whether it should get visitors "
            "(`off` to remove it).",
            "--health-path",
            "PATH",
        ),
        Key(
            "entry_dns",
            Kind.TEXT,
            "Keep the A and AAAA records of this name on the public addresses of the working entry nodes, through the "
            "provider of --acme-dns (repeatable).",
            "--entry-dns-add",
            "NAME",
            many=True,
        ),
    ),
    _AGE_KEYS,
)

NODES = _group(
    "nodes",
    "Nodes, by a name that each is bound to when it joins.",
    Key("id", Kind.TEXT, "ID of a node to bind to this entry, if the cluster has it."),
    Key("role", Kind.TEXT, "Role in the join command that a rebuild prints.", choices=("worker", "manager"), unset="worker"),
    Key(
        "entry",
        Kind.PORTS,
        "Make this an entry (ingress) node, which proxies HTTP and HTTPS to services on ports 80 and 443, or on the "
        "given ports.",
        "--entry",
        "on|off|HTTP:HTTPS",
    ),
    Key(
        "public_addresses",
        Kind.TEXT,
        "IP address at which visitors reach this entry node, for the DNS records that stackd keeps (repeatable; replaces the "
        "current ones; `off` to remove them).",
        "--public-address",
        "ADDRESS",
        many=True,
    ),
    _LABELS,
)

SECRETS = _group(
    "secrets", "Secrets that belong to no stack.", Key("file", Kind.SECRET, "The content.", required=True), _LABELS, _TEMPLATE
)
CONFIGS = _group(
    "configs", "Configs that belong to no stack.", Key("file", Kind.FILE, "The content.", required=True), _LABELS, _TEMPLATE
)

NETWORKS = _group(
    "networks",
    "Networks that belong to no stack.",
    Key("driver", Kind.TEXT, "Network driver.", unset="overlay"),
    Key("driver_opts", Kind.PAIRS, "Options of the driver, such as encrypted.", field="driver_options"),
    Key("internal", Kind.BOOLEAN, "Block traffic to the outside."),
    Key("attachable", Kind.BOOLEAN, "Let standalone containers attach."),
    Key("ipv6", Kind.BOOLEAN, "Assign IPv6 addresses too."),
    Key("ipam_driver", Kind.TEXT, "Driver that assigns addresses."),
    Key("ipam_options", Kind.PAIRS, "Options of that driver."),
    _group(
        "pools",
        "Subnets (default: one from the cluster's pools).",
        Key("subnet", Kind.TEXT, "Subnet in CIDR notation."),
        Key("gateway", Kind.TEXT, "Address of the gateway."),
        Key("ip_range", Kind.TEXT, "Part of the subnet to assign addresses from."),
        Key("aux_addresses", Kind.PAIRS, "Addresses that other hosts use, by name."),
        many=True,
    ),
    _LABELS,
)

REGISTRIES = _group(
    "registries",
    "Logins to image registries, by host name.",
    Key("user", Kind.TEXT, "User name."),
    Key("password", Kind.PASSWORD, "The user's password."),
    Key("token", Kind.PASSWORD, "Identity token, in place of a user and password."),
    _AUTHORITY,
)

BACKUP_TARGETS = _group(
    "backup_targets",
    "Existing restic repositories.",
    Key("url", Kind.TEXT, "A directory, sftp:USER@HOST:PATH or s3:URL.", field="location", required=True),
    Key("password", Kind.PASSWORD, "Password of the repository.", required=True),
    Key("variables", Kind.PASSWORD, "Credentials for S3, as lines such as AWS_ACCESS_KEY_ID=VALUE."),
    Key("ssh_key", Kind.SECRET, "SSH private key for SFTP."),
    Key("known_hosts", Kind.TEXT, "SSH host key of the SFTP server."),
    _AUTHORITY,
)

USERS = _group(
    "users",
    "Remote users. Their certificates are issued by command.",
    Key("role", Kind.TEXT, "The user's role.", choices=("viewer", "deployer", "admin"), required=True),
    Key(
        "stacks",
        Kind.TEXT,
        "Limit the user to these stacks, such as 'shop,shop-pr-*'.",
        "--stacks",
        "PATTERNS",
        many=True,
        unset=None,
    ),
    Key(
        "hosts",
        Kind.TEXT,
        "Host names that the user's stacks may serve, such as '*.pr.example.com'.",
        "--hosts",
        "PATTERNS",
        many=True,
    ),
    Key(
        "allow",
        Kind.TEXT,
        "Host directory that the user's stacks may mount. Repeatable.",
        "--allow",
        "PATH",
        field="allowed",
        many=True,
    ),
    Key(
        "decrypt",
        Kind.BOOLEAN,
        "Let the user's stacks use SOPS-encrypted files. All stacks share one key, so this includes other stacks' files.",
        "--decrypt",
        field="decrypts",
    ),
    Key(
        "exec",
        Kind.BOOLEAN,
        "Let a deployer use exec, run and port-forward in the user's stacks. This reveals their secrets and data.",
        "--exec",
        field="may_exec",
    ),
    Key(
        "issuer", Kind.TEXT, "Let CI jobs log in with an OIDC token of this issuer, instead of a stored key.", "--issuer", "URL"
    ),
    Key("claims", Kind.PAIRS, "Claim that the OIDC token must have. Repeatable.", "--claim", "NAME=VALUE"),
)

SOURCES = _group(
    "sources",
    "Git sources. The entry of the source that reads this file is used only by `stackd cluster init`.",
    Key("git", Kind.TEXT, "URL of the repository (default: this one, with its credentials)."),
    Key(
        "ref",
        Kind.TEXT,
        "Branch, tag, commit, or release tags as in 'tags:v*' (default: the repository's HEAD).",
        "--ref",
        "REF",
    ),
    Key("path", Kind.TEXT, "Directory inside the repository.", "--path", "PATH"),
    Key(
        "environment",
        Kind.TEXT,
        "Environment, such as staging. Its files stack.NAME.yaml and .env.NAME are merged into each stack.",
        "--environment",
        "NAME",
    ),
    Key("suffix", Kind.TEXT, "Text to append to stack names, such as -staging.", "--suffix", "TEXT"),
    Key(
        "after",
        Kind.TEXT,
        "Deploy only commits that the git source SOURCE (such as staging) has deployed successfully, with the same "
        "image digests.",
        "--after",
        "SOURCE",
    ),
    Key(
        "after_time",
        Kind.DURATION,
        "Time for which a commit must first stay healthy on the git source given by --after (default: 0).",
        "--after-time",
        field="after_time_ns",
    ),
    Key(
        "interval", Kind.DURATION, "Interval between polls of the repository (default: 30s).", "--interval", field="interval_ns"
    ),
    Key("ssh_key", Kind.SECRET, "SSH private key without a passphrase. Requires --known-hosts.", "--ssh-key", "FILE"),
    Key("known_hosts", Kind.TEXT, "SSH host key of the server, from `ssh-keyscan [-p PORT] HOST`.", "--known-hosts", "FILE"),
    Key("token", Kind.PASSWORD, "File with the HTTPS password or token (- for stdin).", "--token-file", "FILE"),
    Key(
        "username",
        Kind.TEXT,
        "Username for the token (default: the one in the URL, else a placeholder).",
        "--username",
        "NAME",
        field="user",
    ),
    Key(
        "allow",
        Kind.TEXT,
        "Host path that stacks from this repository may use; `host` allows all host access (repeatable; default: the "
        "cluster setting).",
        "--allow",
        "PATH",
        field="allowed",
        many=True,
        unset=None,
    ),
    Key(
        "approval",
        Kind.SWITCH,
        "Deploy commits automatically (default), or only after `stackd approve`.",
        "--approval",
        field="needs_approval",
        choices=("automatic", "manual"),
    ),
    Key("signers", Kind.TEXT, "Only deploy commits signed with one of the SSH or PGP keys in FILE.", "--signers", "FILE"),
    Key(
        "on_failure",
        Kind.SWITCH,
        "Revert every commit that fails to deploy, or keep it unless its files say otherwise (default).",
        "--on-failure",
        field="reverts",
        choices=("keep", "revert"),
    ),
    Key("hook_secret", Kind.PASSWORD, "File with the webhook secret.", "--hook-secret-file", "FILE", field="hook"),
    Key("ca", Kind.TEXT, "CA certificate (PEM) of a git server that uses a private CA.", "--ca", "FILE", field="authority"),
    Key(
        "manages_cluster",
        Kind.BOOLEAN,
        "Apply the repository's .stackd-cluster.yaml. Commits then need an admin's approval, or --signers.",
        "--manage-cluster/--no-manage-cluster",
    ),
    Key(
        "builder",
        Kind.TEXT,
        "Node with Docker that builds the images of each commit, if .stackd.yaml turns builds on.",
        "--builder",
        "NODE",
    ),
    Key(
        "auto_builder",
        Kind.BOOLEAN,
        "Build on a manager with Docker, and on another when that is lost. A named builder is then only the first.",
        "--auto-builder/--no-auto-builder",
    ),
)

ENVIRONMENTS = _group(
    "environments",
    "Keys of environments.",
    _AGE_KEYS,
    Key("sources", Kind.TEXT, "Sources that may use the keys.", many=True),
    Key("users", Kind.TEXT, "Users who may use the keys.", many=True),
)

SECTIONS = {
    one.name: one
    for one in (NODES, SECRETS, CONFIGS, REGISTRIES, BACKUP_TARGETS, SETTINGS, NETWORKS, USERS, SOURCES, ENVIRONMENTS)
}
"""The sections in the order in which they are applied. In all but `settings`, the keys describe each named entry."""


def split_path(path: str) -> tuple[str, str]:
    """Return the section and the name of an entry."""
    section, _, name = path.partition(".")
    return section, name


def key_of(path: str) -> Key:
    """Return the key that describes the value of an entry."""
    section, name = split_path(path)
    return SETTINGS[name] if section == SETTINGS.name else SECTIONS[section]


def entries_in(entries: Entries, section: Key) -> dict[str, Any]:
    """Return the entries of one section, by name."""
    return {split_path(path)[1]: value for path, value in entries.items() if split_path(path)[0] == section.name}
