"""The refusal of a setting that an older leader has ignored, because it doesn't know the field."""

from __future__ import annotations

from stackd.api.cluster import CLUSTER_INFO
from stackd.api.rpc.method import Empty
from stackd.base.errors import Refused
from stackd.cli.core.invocation import Daemon


def ignored_setting(daemon: Daemon, setting: str) -> Refused:
    """Return the error for an ignored setting, which names the leader."""
    leader = daemon.call(CLUSTER_INFO, Empty()).leader
    hint = "upgrade all managers; `stackd node ls -o wide` shows their versions"
    return Refused("cluster.upgrading", f"cannot set {setting}: the leader {leader} runs an older version", hint=hint)
