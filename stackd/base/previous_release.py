"""Everything that is sent, stored or served only because release 1.6 needs it. The next release deletes all that is listed.

No current code may decide anything by these flags and fields, which `tests/unit/base/test_previous_release.py` checks.
"""

from __future__ import annotations

NODE_FEATURES = ("specs-level-13",)
"""The flags that every node reports. A 2.0 leader would take a node without them for an older one."""

SENT_FIELDS = {
    "stackd.api.agent.logs:LogChunk": ("end",),
    "stackd.api.agent.logs:LogRequest": ("blocks",),
    "stackd.api.control.images:PushedImages": ("takes_layouts",),
    "stackd.api.control.logs:LogsRequest": ("blocks",),
    "stackd.api.control.service:ApplyRequest": ("lists_compose_keys",),
    "stackd.api.control.sources:SourcesView": (
        "has_environments",
        "has_cluster_files",
        "has_auto_builders",
        "has_directories",
    ),
    "stackd.api.control.volumes:Volumes": ("selects_copies",),
    "stackd.api.transport.join_protocol:JoinRequest": ("knows_data_path_port",),
    "stackd.api.views:SourceView": ("new_names",),
}
"""The fields of messages that every sender sets to True. Those for agents are positional, so they keep their places."""

STORED_FIELDS = {
    "stackd.agent.executor.task_dir:TaskRecord": ("is_confined",),
    "stackd.engine.state.model:Cluster": ("rebalances_compose",),
    "stackd.engine.state.model:Source": ("new_names",),
    "stackd.engine.state.model:Service": ("reads_label_rules", "orders_routers", "knows_drain_order"),
    "stackd.engine.state.model:Revision": ("covers_all_services", "has_outcomes"),
}
"""The fields of records that are still written. They keep their places, and the conversion of old records may read them."""

SPARE_METHODS = ("stackd.api.cluster:ISSUE_USER", "stackd.api.control.logs:SEARCH_LOGS")
"""The RPCs that only a 1.6 client calls. `ISSUE_RESTRICTED_USER` and `LOGS` do all that they do."""

REQUEST_MARKS = {"ApplyRequest": "revert_groups", "ListRequest": "deployments"}
"""A 1.6 client sends no version. It differs from older ones by these keys, which it always sends in these requests."""

IMAGE_PIN_READERS = ("stackd.spec.stack.loose_pins:has_default_image_pin", "stackd.manager.deploy.tag_groups:_tagged_service")
"""The functions that also recognize an omitted `pin_image` in the forms in which 1.6 sends and stores it."""

CODE = (
    "stackd.cli.apply.planning:_check_no_loss",
    "stackd.cli.apply.planning:_check_no_replacement_by_default",
    "stackd.engine.state.services.previous_release",
    "stackd.manager.sources.upgrade.mixed_managers",
)
"""The modules and functions that serve only the step from 1.6. They stay in the layers whose records they need."""
