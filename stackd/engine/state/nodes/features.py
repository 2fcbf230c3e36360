"""Feature flags that a node reports in its description, and that the scheduler and the managers act on."""

from stackd.base.levels import FEATURE_LEVEL, OLDEST_LEVEL

SHARES_PORTS = "ports-shared"
"""Feature flag of nodes that can load-balance a published port across several tasks."""

SHARES_ASSIGNED_PORTS = "ports-told"
"""Feature flag of nodes that run without root privileges. They can share and remap a published port only if the task listens on
the port that the node assigns to it (the `.Task.Port` template).
"""

ON_ONE_ADDRESS = "ports-on-one-address"
"""Feature flag of nodes with a default bind address for published ports. Other nodes must not forward traffic to them."""

CLUSTER_NETWORKS_FEATURE = "cluster-networks"
"""Feature flag by which a node tells managers that its agent accepts the desired state of cluster networks (`NodeNetworks`). It
receives each network before any task attached to that network.
"""

OVERLAY_FEATURE = "networks-span-nodes"
"""Node feature flag: the node's overlay networks connect to the other nodes that have this flag."""

CHECKS_COMMANDS_FEATURE = "checks-commands"
"""Feature flag of nodes that check a task's host paths against the allowlist of a limited user who runs a command in it."""

DOCKER_CANNOT_MOUNT = "Docker cannot mount files from stackd's data directory"
"""The cause in the warning of a node whose Docker is confined, as that from the snap is."""

SPEC_FEATURES = {level: f"specs-level-{level}" for level in range(OLDEST_LEVEL + 1, FEATURE_LEVEL + 1)}
"""By feature level, the flag of the nodes that know its fields in task specs, assignments and routes. A node of the previous
release would silently drop them.
"""
