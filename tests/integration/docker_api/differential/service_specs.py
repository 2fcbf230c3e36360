"""Generation of service specs from a table with several spellings of each field of Docker's `ServiceSpec` (API 1.41)."""

from __future__ import annotations

import copy
import random

IMAGE = "busybox:1"
SECOND = 10**9

_CONTAINER = "TaskTemplate.ContainerSpec"
_FILE = {"UID": "0", "GID": "0", "Mode": 0o444}
_UPDATES = [
    {},
    {"Parallelism": 1, "FailureAction": "pause", "Monitor": 5 * SECOND, "MaxFailureRatio": 0, "Order": "stop-first"},
    {
        "Parallelism": 3,
        "Delay": SECOND,
        "FailureAction": "continue",
        "Monitor": 0,
        "MaxFailureRatio": 0.3,
        "Order": "start-first",
    },
]


def field_values(ids):
    """Return the values to try for each field. `ids` has the IDs of the objects that specs refer to."""

    def files(kind, *names):
        reference = {f"{kind}ID": ids[kind], f"{kind}Name": kind.lower()}
        return [[{**reference, "File": {**_FILE, "Name": name}}] for name in names]

    mounts = [
        {"Target": "/a", "Source": "/tmp"},
        {"Type": "bind", "Source": "/tmp/", "Target": "/b/", "ReadOnly": True, "BindOptions": {"Propagation": "rprivate"}},
        {"Type": "bind", "Source": "/tmp", "Target": "/c", "BindOptions": {}, "Consistency": ""},
        {"Type": "bind", "Source": "/tmp", "Target": "/d", "BindOptions": {"NonRecursive": True}},
        {"Type": "volume", "Target": "/e", "VolumeOptions": {}},
        {"Type": "volume", "Source": "v", "Target": "/f", "VolumeOptions": {"NoCopy": True, "Labels": {"a": ""}}},
        {
            "Type": "volume",
            "Source": "w",
            "Target": "/g",
            "VolumeOptions": {"DriverConfig": {"Name": "local", "Options": {"a": "b"}}},
        },
        {"Type": "bind", "Source": "/tmp", "Target": "/i", "Consistency": "cached"},
        {"Type": "npipe", "Source": "/tmp", "Target": "/j"},
        {"Type": "tmpfs", "Target": "/h", "TmpfsOptions": {"SizeBytes": 1 << 20, "Mode": 0o700}},
    ]
    gpus = [{"DiscreteResourceSpec": {"Kind": "gpu", "Value": 2}}, {"NamedResourceSpec": {"Kind": "gpu", "Value": "a"}}]
    container = {
        "Image": ["docker.io/library/busybox", f"busybox:1@sha256:{'0' * 64}"],
        "Labels": [{}, {"a": "", "b": "é"}],
        "Command": [[], ["sh", "-c"]],
        "Args": [["", "a b"]],
        "Hostname": ["", "{{.Node.Hostname}}"],
        "Env": [None, ["B=2", "A", "B=3"]],
        "Dir": ["/srv/"],
        "User": ["1:2"],
        "Groups": [["b", "a"]],
        "Privileges": [
            {},
            {"SELinuxContext": {"Disable": True}},
            {"CredentialSpec": {"File": "a"}, "SELinuxContext": {"User": "u"}},
            {"CredentialSpec": {"Registry": "a"}, "SELinuxContext": {"Role": "r", "Type": "t", "Level": "s0"}},
        ],
        "Init": [True, False],
        "StopSignal": ["SIGTERM", "9"],
        "TTY": [True, False],
        "OpenStdin": [True],
        "ReadOnly": [True],
        "Mounts": [[], *([mount] for mount in mounts), mounts],
        "StopGracePeriod": [0, 10 * SECOND, 1],
        "Healthcheck": [
            {},
            {"Test": ["NONE"]},
            {"Test": ["CMD", "a"], "Interval": SECOND, "Timeout": SECOND, "Retries": 0, "StartPeriod": SECOND},
        ],
        "Hosts": [["10.99.0.1 a b"]],
        "DNSConfig": [{}, {"Nameservers": ["10.99.0.1"], "Search": ["lan"], "Options": ["ndots:1"]}],
        "Secrets": files("Secret", "secret", "/run/secrets/password", "/etc/a", "a/b"),
        "Configs": [
            *files("Config", "config", "/config", "app.conf", "/etc/a"),
            [{"ConfigID": ids["Config"], "ConfigName": "config", "Runtime": {}}],
        ],
        "Isolation": ["", "default", "process"],
        "Sysctls": [{"net.core.somaxconn": "1024"}],
        "CapabilityAdd": [["NET_ADMIN", "CAP_CHOWN"]],
        "CapabilityDrop": [["ALL"]],
        "Ulimits": [[{"Name": "nofile", "Soft": 0, "Hard": 10}]],
    }
    task = {
        "Resources": [
            {},
            {"Limits": {}, "Reservations": {}},
            {"Limits": {"NanoCPUs": SECOND, "MemoryBytes": 1 << 26, "Pids": 9}},
            {"Reservations": {"NanoCPUs": SECOND, "MemoryBytes": 1 << 26, "GenericResources": gpus[:1]}},
            {"Reservations": {"GenericResources": gpus}},
        ],
        "RestartPolicy": [
            {},
            {"Condition": "any", "Delay": 5 * SECOND},
            {"Condition": "none", "Delay": 0, "MaxAttempts": 2, "Window": 0},
        ],
        "Placement": [
            {},
            {"Constraints": ["node.role==manager", "node.labels.a != b"], "MaxReplicas": 2},
            {"Preferences": [{"Spread": {"SpreadDescriptor": "node.labels.zone"}}]},
            {"Platforms": [{"Architecture": "x86_64", "OS": "linux"}]},
            {"Platforms": [{"Architecture": "amd64", "OS": "linux"}, {"OS": "linux"}]},
        ],
        "Networks": [[], [{"Target": "net"}], [{"Target": ids["Network"], "Aliases": ["b", "a"], "DriverOpts": {"a": "b"}}]],
        "LogDriver": [{}, {"Name": "json-file", "Options": {"max-size": "1m"}}],
        "ForceUpdate": [3],
        "Runtime": ["", "container"],
    }
    ports = [
        {"TargetPort": 80, "PublishedPort": 8080},
        {"Name": "dns", "Protocol": "udp", "TargetPort": 53, "PublishedPort": 5353, "PublishMode": "ingress"},
        {"Protocol": "tcp", "TargetPort": 81, "PublishedPort": 81, "PublishMode": "host"},
        {"Protocol": "sctp", "TargetPort": 83, "PublishedPort": 83},
        {"TargetPort": 82, "PublishMode": "host"},
    ]
    return {
        **{f"{_CONTAINER}.{name}": values for name, values in container.items()},
        **{f"TaskTemplate.{name}": values for name, values in task.items()},
        "Labels": [None, {"a": "", "b": "2"}, {"com.docker.stack.namespace": "shop"}],
        "Mode": [
            {},
            {"Replicated": {}},
            {"replicated": {"replicas": 2}},
            {"Global": {}},
            {"GlobalJob": {}},
            {"ReplicatedJob": {}},
            {"ReplicatedJob": {"MaxConcurrent": 2}},
            {"ReplicatedJob": {"MaxConcurrent": 3, "TotalCompletions": 2}},
        ],
        "UpdateConfig": [*_UPDATES, {"FailureAction": "rollback"}],
        "RollbackConfig": _UPDATES,
        "Networks": [[{"Target": "net"}]],
        "EndpointSpec": [{}, {"Mode": "dnsrr"}, {"Ports": ports[:1]}, {"Mode": "vip", "Ports": ports}],
        "Unknown": [1],
    }


def a_spec(name, **fields):
    """Return a spec without replicas, with the given fields by their dotted paths."""
    spec = {"Name": name, "TaskTemplate": {"ContainerSpec": {"Image": IMAGE}}, "Mode": {"Replicated": {"Replicas": 0}}}
    for path, value in fields.items():
        *parents, last = path.replace("Container.", f"{_CONTAINER}.").split(".")
        place = spec
        for parent in parents:
            place = place[parent]
        place[last] = copy.deepcopy(value)
    return spec


def random_fields(values, entropy: random.Random):
    """Return a random combination of fields that a service can be updated to from any other such combination."""
    paths = [path for path in values if path not in ("Mode", "Networks", "Labels")]
    return {path: entropy.choice(values[path]) for path in paths if entropy.random() < 0.4}
