"""Admission of the cluster-wide notification targets, and of the record of what was sent to them."""

from __future__ import annotations

import msgspec

from stackd.engine.admit.inputs import Applied, ReportNotifications
from stackd.engine.admit.refusal import Refusal
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Cluster

TARGETS_MAX = 20


def with_notification_targets(draft: Draft, cluster: Cluster, secrets: tuple[str, ...] | None) -> Cluster:
    """Return the cluster record with new notification targets, given as names of secrets. None changes nothing.

    The record of sent notifications is cleared, so that the new targets learn of the current problems.
    """
    if secrets is None or (secrets := tuple(dict.fromkeys(secrets))) == cluster.notify:
        return cluster
    if len(secrets) > TARGETS_MAX:
        raise Refusal("cluster.setting", f"a cluster can have at most {TARGETS_MAX} notification targets")
    for name in secrets:
        if name not in draft.secrets:
            is_address = "://" in name  # it contains a token, so don't repeat it
            message = (
                "a notification target is the name of a secret, not a URL" if is_address else f'there is no secret "{name}"'
            )
            raise Refusal("cluster.setting", message, "store the target's URL with `stackd secret create NAME FILE`")
    return msgspec.structs.replace(cluster, notify=secrets, notified=(), notify_error="")


def report_cluster_notifications(draft: Draft, given: ReportNotifications) -> Applied:
    """Record the notifications sent to the cluster-wide targets, so that they are not sent again."""
    cluster = draft.cluster
    if cluster is None or not cluster.notify or (cluster.notified, cluster.notify_error) == (given.told, given.untold):
        return Applied(changed=False)
    draft.put(msgspec.structs.replace(cluster, notified=given.told, notify_error=given.untold))
    return Applied(changed=True)
