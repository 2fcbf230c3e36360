"""Everything that is sent, stored or served only because release 2.0 needs it. The next release deletes all that is listed.

No current code may decide anything by these flags, which `tests/unit/base/test_previous_release.py` checks.
"""

from __future__ import annotations

NODE_FEATURES = ("specs-level-13",)
"""The flags that every node reports. A 2.0 leader would take a node without them for an older one."""

CODE: tuple[str, ...] = (
    "stackd.agent.executor.monitor.previous_release",
    "stackd.agent.layers.unnamed_predecessors",
    "stackd.cli.commands.cluster.ingress_options:check_entry_dns_applied",
    "stackd.engine.slots.volumes.container_records:_keeps_findings",
    "stackd.engine.state.sources.previous_release",
    "stackd.engine.state.volumes.outside_data:_unrecorded_containers",
    "stackd.agent.tasks.added_volumes:AddedVolumes._is_settled_by_previous_release",
    "stackd.agent.tasks.added_volumes:AddedVolumes._unnamed_source",
    "stackd.agent.layers.watcher:LayerWatcher.predecessor_of",
    "stackd.manager.control.usage_history:UsageHistoryHandlers.last_hour",
)
"""The modules and functions that serve only the step from 2.0. They stay in the layers whose records they need."""

RUN_ON_3_11 = (
    "stackd.agent.executor.monitor.client",
    "stackd.images.userns",
    "stackd.agent.entry_health.__main__",
    "stackd.agent.executor.keeper.__main__",
    "stackd.agent.executor.monitor.__main__",
    "stackd.agent.executor.monitor.archive",
    "stackd.agent.executor.monitor.exec",
    "stackd.agent.tasks.socket_keeper",
    "stackd.images.__main__",
    "stackd.net.relay.__main__",
)
"""The modules that keep to Python 3.11, together with all that they import, because 2.0 may load them from an upgraded package.

Its zygote imports the first two late. Its daemon starts the others as scripts, on 3.11 until dpkg has replaced the interpreter.
`per-file-target-version` in pyproject.toml goes with this list.
"""
