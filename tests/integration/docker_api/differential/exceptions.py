"""The deliberate differences from Swarm, as patterns of `SCENARIO: LABEL | PATH | Swarm: VALUE | stackd: VALUE`."""

from __future__ import annotations

import re

EXCEPTIONS = {
    "invalid requests": [
        r"\| status \| Swarm: 500 \| stackd: 40[04]$",
        r": (constraint|no version|version|create 5|create \w+ 10|image name) \| body.message \|",
        r"^protocol: (filters \{|\w+ with the body .*) \| body.message \|",
        r"^membership: init \{'(ListenAddr|DataPathPort|DefaultAddrPool)'.* \| body.message \|",
    ],
    "more is accepted": [
        r"^service_refusals: (mount options|template|job update) ",
        r"^protocol: (status|insertDefaults)=(yes|no|none) ",
        r'^filters: configs \{"names"',
    ],
    "refused": [
        r"^service_refusals: plugin \| body.message ",
        r"^files: create secrets 11 \| body.message ",
        r"^networks: (create|read|list|remove) 10 ",
        r"^swarm: (external CA \| body.message|root without a key) ",
        r"^containers: (after )?(dis)?connect (closed|other) ",
    ],
    "API versions": [r"^protocol: (version \| body.MinAPIVersion|old version \| body) "],
    "nodes": [r"^nodes: named \| body.Name ", r"^membership: info on a worker \| body.RemoteManagers\[\].NodeID "],
    "a task's ID": [r"^tasks: container by task ID "],
    "an update that changes nothing": [
        r"after a repeated update \| body.PreviousSpec",
        r"^nodes: version rises without a change",
        r"^swarm: version after (nothing|no log driver) ",
    ],
    "defaults of the cluster": [r"^swarm: read \| body.(DefaultAddrPool|SubnetSize|DataPathPort) "],
    "join tokens": [r"\| body.JoinTokens.\w+ \|"],
    "the `ingress` network": [
        r"^ingress_network: create after ingress \| body.Warning ",
        r"^(networks|ingress_network): ingress \| body\[\].(IPAM.Config|Options\S*) ",
    ],
    "the networks `host` and `bridge`": [
        r"^service_endpoints: read host(-id)? \| body.(Spec.TaskTemplate.Networks|Endpoint.VirtualIPs)"
    ],
    "empty fields": [
        r"\| body(\[\])?.(Labels|Options) \| Swarm: null \| stackd: \{\}$",
        r'\| body(\[\])?.IPAM.Driver \| Swarm: "" \| stackd: "default"$',
        r'\.Network.Spec.IPAMOptions \| Swarm: "<absent>"',
        r'\| body.Endpoint.Spec.Mode \| Swarm: "<absent>"',
    ],
    "the `name` filter of networks": [r'^filters: networks \{"name": '],
    "mount options": [r"\| body.Warnings \| .* has no effect in stackd"],
    "messages of tasks": [r"\| body.Status.Message \|", r"^failed_updates: .* \| body\[\].Message \|"],
}
"""The mismatches that each difference explains. A name is the first cell of a row in the table of specification/docker.md."""

DOCKER_20_10 = [
    r'\| body(\[\])?.(EnableIPv4|Volumes) \| Swarm: "<absent>"',  # newer releases have these fields
    r'\.BindOptions \| Swarm: "<absent>" \| stackd: \{\}$',  # Swarm's stored form can't hold everything that was sent
    r'\.Consistency \| Swarm: "<absent>"',
    r'\.BindOptions.Propagation \| Swarm: "rprivate" \| stackd: "<absent>"$',
    r"\.IPAM.Options.com.docker.network.ipam.serial ",  # the allocator's own option
    r'^nodes: list \{"membership": \["(accepted|pending)"\]\}',  # an update marks the node as pending
    r"\| body.TaskDefaults.LogDriver ",  # it is accepted and dropped
    r"^tasks: task of each \| body.Status.PortStatus.Ports ",  # a port is listed once for each IP version
]
"""The mismatches in which the Docker Engine 20.10 departs from Docker's API reference or from what was sent."""


def is_explained(mismatch):
    patterns = (*DOCKER_20_10, *(pattern for group in EXCEPTIONS.values() for pattern in group))
    return any(re.search(pattern, mismatch) for pattern in patterns)
