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

MIXED_NETWORKS = "names-on-mixed-networks"
"""Feature flag of nodes on which a task with an overlay network also resolves the names on its bridge networks."""

FETCHES_FILES = "side-files"
"""Feature flag of nodes that can download files of a git repository from the managers, for tasks that mount those files."""

LEVEL_6_SPECS = "specs-level-6"
"""Feature flag of nodes that know the task spec fields of feature level 6. An older node would silently drop them."""

LEVEL_7_SPECS = "specs-level-7"
"""Feature flag of nodes that know the fields of feature level 7 in task specs, assignments and routes."""

LEVEL_8_SPECS = "specs-level-8"
"""Feature flag of nodes that know the fields of feature level 8 in task specs, assignments and routes."""

LEVEL_9_SPECS = "specs-level-9"
"""Feature flag of nodes that know the fields of feature level 9 in task specs, assignments and routes."""

LEVEL_10_SPECS = "specs-level-10"
"""Feature flag of nodes that know the fields of feature level 10 in task specs, assignments and routes."""

LEVEL_11_SPECS = "specs-level-11"
"""Feature flag of nodes that know the fields of feature level 11 in task specs, assignments and routes."""

SPEC_FEATURES = {level: f"specs-level-{level}" for level in range(OLDEST_LEVEL + 1, FEATURE_LEVEL + 1)}
"""By feature level, the flag of the nodes that know its fields in task specs, assignments and routes. A node of the previous
release would silently drop them.
"""
