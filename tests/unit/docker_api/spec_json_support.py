"""Helpers that `test_spec_json.py` shares with other tests."""

from __future__ import annotations

from typing import Any

from stackd.docker_api.spec_from_json import ParsedService
from stackd.docker_api.spec_to_json import service_spec
from stackd.engine.state.store import Store

VIEW = Store().view

WEB: dict[str, Any] = {
    "Name": "shop_web",
    "Labels": {"com.docker.stack.namespace": "shop", "tier": "front"},
    "TaskTemplate": {
        "ContainerSpec": {
            "Image": "busybox:1",
            "Labels": {"c": "1"},
            "Command": ["/bin/sh"],
            "Args": ["-c", "sleep 9"],
            "Hostname": "h",
            "Env": ["B=2", "A=1"],
            "Dir": "/srv",
            "User": "33",
            "Groups": ["44"],
            "Privileges": {
                "CredentialSpec": None,
                "SELinuxContext": {"Disable": False, "User": "u", "Role": "", "Type": "t", "Level": ""},
                "Seccomp": {"Mode": "custom", "Profile": "e30="},
                "AppArmor": {"Mode": "disabled"},
                "NoNewPrivileges": True,
            },
            "Init": True,
            "StopSignal": "SIGINT",
            "TTY": True,
            "OpenStdin": True,
            "ReadOnly": True,
            "Mounts": [
                {"Type": "bind", "Source": "/a", "Target": "/b", "ReadOnly": True, "BindOptions": {"Propagation": "rslave"}},
                {"Type": "volume", "Source": "v", "Target": "/v", "VolumeOptions": {"NoCopy": True, "Labels": {"l": "1"}}},
                {"Type": "tmpfs", "Target": "/t", "TmpfsOptions": {"SizeBytes": 1024, "Mode": 448}},
            ],
            "StopGracePeriod": 1_000_000_000,
            "Healthcheck": {"Test": ["CMD", "true"], "Interval": 5_000_000_000, "Retries": 2},
            "Hosts": ["10.0.0.1 db"],
            "DNSConfig": {"Nameservers": ["10.0.0.2"], "Search": ["lan"], "Options": ["ndots:1"]},
            "Isolation": "default",
            "Sysctls": {"net.core.somaxconn": "1024"},
            "CapabilityAdd": ["CAP_NET_ADMIN"],
            "CapabilityDrop": ["CAP_CHOWN"],
            "Ulimits": [{"Name": "nofile", "Hard": 20, "Soft": 10}],
            "OomScoreAdj": 5,
        },
        "Resources": {
            "Limits": {"NanoCPUs": 500_000_000, "MemoryBytes": 1_048_576, "Pids": 10},
            "Reservations": {"GenericResources": [{"DiscreteResourceSpec": {"Kind": "gpu", "Value": 1}}]},
        },
        "RestartPolicy": {"Condition": "on-failure", "Delay": 1, "MaxAttempts": 3, "Window": 7},
        "Placement": {
            "Constraints": ["node.role==worker"],
            "Preferences": [{"Spread": {"SpreadDescriptor": "node.labels.zone"}}],
            "MaxReplicas": 2,
            "Platforms": [{"Architecture": "arm64", "OS": "linux"}],
        },
        "Networks": [{"Target": "host", "Aliases": ["w"]}],
        "LogDriver": {"Name": "json-file", "Options": {"max-size": "1m"}},
        "ForceUpdate": 4,
        "Runtime": "container",
    },
    "Networks": [{"Target": "host", "Aliases": ["w"]}],
    "Mode": {"Replicated": {"Replicas": 3}},
    "UpdateConfig": {
        "Parallelism": 2,
        "Delay": 5,
        "FailureAction": "rollback",
        "Monitor": 6,
        "MaxFailureRatio": 0.5,
        "Order": "start-first",
    },
    "EndpointSpec": {
        "Mode": "dnsrr",
        "Ports": [{"Protocol": "udp", "TargetPort": 53, "PublishedPort": 5353, "PublishMode": "host"}],
    },
}


def shown(wanted: ParsedService) -> dict[str, Any]:
    return service_spec(VIEW, wanted.name, wanted.stack, wanted.spec, wanted.settings)


def with_container(**fields: Any) -> dict[str, Any]:
    container = {"Image": "busybox:1", **fields}
    return {"Name": "web", "TaskTemplate": {"ContainerSpec": container}}
