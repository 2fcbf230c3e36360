"""The rules for restarts that both the leader and a node without a leader apply (semantics 9). Pure."""

from __future__ import annotations

from stackd.base.time import Instant
from stackd.engine.state.persistent_volumes import persistent_volumes
from stackd.engine.state.status import TaskStatus
from stackd.engine.state.task_state import SELF_TERMINATED, TaskState
from stackd.spec.mounts import is_node_local
from stackd.spec.stack import (
    Mount,
    MountType,
    RestartCondition,
    RestartPolicy,
    ServiceMode,
    ServiceSettings,
    TaskSpec,
    WhenLost,
)


def allows_restart(policy: RestartPolicy, ended: TaskStatus, restarts: tuple[Instant, ...]) -> bool:
    """Return True if the policy allows another attempt after those at the times `restarts`."""
    if policy.condition is RestartCondition.NONE:
        return policy.fails_over and ended.state not in SELF_TERMINATED
    if policy.condition is RestartCondition.ON_FAILURE and ended.state is TaskState.COMPLETE:
        return False
    if ended.is_interrupted or policy.max_attempts == 0:
        return True
    return len(counted_restarts(policy, restarts, ended.at)) < policy.max_attempts


def counted_restarts(policy: RestartPolicy, restarts: tuple[Instant, ...], ended_at: Instant) -> tuple[Instant, ...]:
    """Return the restart times that count against `max_attempts` at `ended_at`. Empty if attempts are unlimited."""
    if policy.max_attempts == 0:
        return ()
    if policy.window_ns:
        restarts = tuple(at for at in restarts if at > ended_at - policy.window_ns)
    return restarts[-policy.max_attempts :]


def has_movable_data(spec: TaskSpec, settings: ServiceSettings) -> bool:
    """Return True if a task writes to storage on which the cluster may start its replacement on another node."""
    if settings.mode is ServiceMode.GLOBAL:
        return False
    moves_volumes = settings.when_lost is not WhenLost.WAIT and bool(persistent_volumes(spec))
    return moves_volumes or any(not mount.read_only and _may_be_shared(mount) for mount in spec.container.mounts)


def _may_be_shared(mount: Mount) -> bool:
    if mount.type is MountType.VOLUME:
        return not is_node_local(mount.driver, dict(mount.driver_options))
    return mount.type is not MountType.TMPFS and not mount.content
