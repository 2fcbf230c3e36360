"""The keys allowed in each section of a stack file, and the Compose keys that are unsupported or ignored.

An unsupported Compose key is an error, with a hint about the alternative if there is one. A key that has no effect in a stack
is accepted with a warning. The JSON schema lists the same keys, and a test compares the two.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

from stackd.spec.extension.key import Scope
from stackd.spec.extension.table import EXTENSION_KEYS, keys_in
from stackd.spec.plain.table import PLAIN_KEYS
from stackd.spec.yaml.value import EXTENSION, Keys


def _keys(
    known: str,
    later: str = "",
    *,
    ignored: Mapping[str, str] | None = None,
    elsewhere: Mapping[str, str] | None = None,
    **hints: str,
) -> Keys:
    return Keys(frozenset(known.split()), {**dict.fromkeys(later.split(), ""), **hints}, ignored or {}, elsewhere or {})


def _within(path: str, keys: Keys) -> dict[str, str]:
    """Map each of `keys` to the hint "move it to `path`", which is shown when a stack file has that key outside the section
    `path` where it belongs.
    """
    return {name: f"move it to {path}.{name}" for name in keys.known}


def section_keys(scope: Scope, section: str) -> Keys:
    """Return the keys of a mapping under `x-stackd`, such as `update`."""
    return Keys(frozenset(key.name for key in keys_in(scope, section)))


def _extension_keys(scope: Scope, **hints: str) -> Keys:
    known = frozenset(key.section or key.name for key in EXTENSION_KEYS if scope in key.scope)
    return Keys(known, hints | _NOT_IN_EXTENSION)


INCLUDE = _keys("path project_directory env_file")

EXTENDS = _keys("service file")

ENV_FILE = _keys("path required format")

BUILD = frozenset(["context", "dockerfile", "args", "labels", "cache_from", "extra_hosts", "network", "target"])
"""The keys of a service's `build` section that stackd builds with. Others are accepted, because other tools
may build.
"""

DEPENDENCY = _keys(
    "condition required", ignored={"restart": "a service is not restarted when one of its dependencies restarts"}
)

HEALTHCHECK = _keys("test interval timeout start_period start_interval retries disable")

LOGGING = _keys("driver options")

CREDENTIALS = _keys("config file registry")

ULIMIT = _keys("soft hard")

DEVICE = _keys("source target permissions")

BLOCK_IO = _keys("weight weight_device device_read_bps device_read_iops device_write_bps device_write_iops")

DEVICE_WEIGHT = _keys("path weight")

DEVICE_RATE = _keys("path rate")

PORT = _keys(
    "target published protocol mode host_ip",
    ignored={
        "app_protocol": "it is only informational",
        "name": "it is only informational",
    },
)

FILE_REFERENCE = _keys("source target uid gid mode")

SERVICE_NETWORK = _keys(
    "aliases driver_opts ipv4_address ipv6_address mac_address",
    "gw_priority interface_name link_local_ips",
    ignored={
        "priority": "networks are attached in alphabetical order",
    },
)

UPDATE = _keys("parallelism delay failure_action monitor max_failure_ratio order")

RESTART_POLICY = _keys("condition delay max_attempts window")

LIMITS = _keys("cpus memory pids", "devices generic_resources")

RESERVATIONS = _keys("cpus memory generic_resources devices", "pids")

DEVICE_REQUEST = _keys("capabilities driver count device_ids options")

GENERIC_RESOURCE = _keys("discrete_resource_spec")

DISCRETE_RESOURCE = _keys("kind value")

RESOURCES = _keys("limits reservations", elsewhere=_within("deploy.resources.limits", LIMITS))

PLACEMENT = _keys("constraints preferences max_replicas_per_node")

PREFERENCE = _keys("spread")

_WITHIN_DEPLOY = (
    _within("deploy.restart_policy", RESTART_POLICY)
    | _within("deploy.update_config", UPDATE)
    | _within("deploy.resources.limits", LIMITS)
    | _within("deploy.resources", RESOURCES)
    | _within("deploy.placement", PLACEMENT)
)

MOUNT = _keys("type source target read_only consistency bind volume tmpfs", "cluster image")

MOUNT_BIND = _keys(
    "propagation create_host_path", "recursive", ignored={"selinux": "use the short syntax with :z, and `dialect: compose`"}
)

MOUNT_VOLUME = _keys("nocopy subpath", "labels")

MOUNT_TMPFS = _keys("size mode")

NETWORK = _keys(
    f"name driver driver_opts ipam external internal attachable enable_ipv6 labels {EXTENSION}",
    "enable_ipv4",
)

IPAM = _keys("driver config", "options")

POOL = _keys("subnet gateway ip_range aux_addresses")

VOLUME = _keys(f"name external driver driver_opts labels {EXTENSION}")

EXTERNAL = _keys("name")

CONFIG = _keys(f"name file content environment external labels template_driver {EXTENSION}")

SECRET = _keys(f"name file content environment external labels driver driver_opts template_driver {EXTENSION}")

_APPROVAL = "set approval in the repository's .stackd.yaml: stacks: {STACK: {approval: manual}}"
_PRUNE = "set prune in the repository's .stackd.yaml: stacks: {STACK: {prune: manual}}; volumes are never removed"
_JOBS = "use a service with deploy.mode: replicated-job, and add it with a condition to the depends_on of later services"
_ORDER = "add depends_on: {SERVICE: {condition: service_healthy}} to the services that should start later"

_NOT_IN_EXTENSION = {"approval": _APPROVAL, "health_gate": _ORDER, "hooks": _JOBS, "prune": _PRUNE, "wave": _ORDER}

STACK_EXTENSION = _extension_keys(Scope.STACK)

SERVICE_EXTENSION = _extension_keys(
    Scope.SERVICE, moved_from="remove moved_from: a renamed service keeps the data in its volumes"
)

UPDATE_EXTENSION = section_keys(Scope.SERVICE, "update")

VOLUMES_EXTENSION = section_keys(Scope.SERVICE, "volumes")

OBJECT_EXTENSION = _keys(
    "",
    moved_from="keep the old name with `name: OLD_NAME`",
    prune="remove prune: volumes are never pruned, and other objects are removed once unused",
)

_DEPLOY = _keys("mode replicas endpoint_mode update_config rollback_config restart_policy resources placement labels")

_SERVICE_WITHOUT_EFFECT = {
    "attach": "use `stackd logs` to see the output of all tasks",
    "build": "set `build: true` in the .stackd.yaml of a git source, or run `stackd apply --build`",
    "develop": "only `docker compose watch` uses this key",
    "external_links": "services on the same network reach each other by name",
    "mem_swappiness": "the node's swappiness setting applies, as with Docker on cgroup v2",
}

SERVICE = _keys(
    "blkio_config build cap_add cap_drop cgroup cgroupns_mode command configs container_name cpu_period"
    " cpu_quota cpus credential_spec depends_on deploy devices domainname entrypoint env_file environment expose extends"
    " external_links extra_hosts gpus healthcheck image ipc label_file labels links logging mac_address mem_limit"
    " mem_reservation memswap_limit network_mode networks pid pids_limit platform ports profiles pull_policy restart scale"
    " secrets security_opt stop_grace_period tmpfs ulimits userns_mode uts volumes volumes_from"
    f" {EXTENSION} {' '.join(key.name for key in PLAIN_KEYS)}",
    "models provider",
    ignored=_SERVICE_WITHOUT_EFFECT,
    elsewhere=_WITHIN_DEPLOY | _within("deploy", _DEPLOY) | _within(EXTENSION, SERVICE_EXTENSION),
    cpu_count="use cpus: this key is for Windows containers",
    cpu_percent="use cpus: this key is for Windows containers",
    post_start="run the command from the entrypoint",
    pre_start="use a service with deploy.mode: replicated-job, and name it in depends_on",
    pre_stop="handle the stop_signal in the application",
    pull_refresh_after="use pull_policy: every_DURATION, such as every_12h",
    use_api_socket="mount /var/run/docker.sock",
    volume_driver="define the volume at the top level, with its driver",
)

DEPLOY = replace(
    _DEPLOY, elsewhere=dict.fromkeys(SERVICE.known, "move the key out of deploy, to the service level") | _WITHIN_DEPLOY
)

STACK = _keys(
    f"version name include services networks volumes configs secrets {EXTENSION}",
    "models",
    elsewhere=dict.fromkeys(SERVICE.known, "move the key into a service, under services")
    | dict.fromkeys(
        ("apiVersion", "kind", "metadata", "spec"), "this looks like a Kubernetes manifest; stack files use the Compose format"
    ),
)
