"""The rules for restarts that both the leader and a node without a leader apply (semantics 9). Pure."""

from __future__ import annotations

from stackd.base.time import SECOND, Duration, Instant
from stackd.engine.state.status import TaskStatus
from stackd.engine.state.task_state import SELF_TERMINATED, TaskState
from stackd.engine.state.volumes.persistent_volumes import persistent_volumes
from stackd.spec.stack import (
    Mount,
    RestartCondition,
    RestartPolicy,
    ServiceMode,
    ServiceSettings,
    TaskSpec,
    WhenLost,
)
from stackd.spec.volumes.mount_kinds import VOLUMES, MountKind, has_remote_driver, mount_kind

SHORT_RUN = Duration(60 * SECOND)
"""A task that has run for this long ends a crash loop."""

STEADY_RUN = Duration(5 * SECOND)
"""A task that has been ready for this long, the default monitor period, didn't fail because of its start."""

_MAX_DOUBLINGS = 32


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


def count_short_runs(before: int, ended: TaskStatus) -> int:
    """Return the length of a replica's crash loop, including the task that has ended, or 0 if that task is no part of one."""
    has_lasted = ended.running_at and ended.at - ended.running_at >= SHORT_RUN
    return 0 if has_lasted or ended.is_interrupted or ended.state not in SELF_TERMINATED else before + 1


def has_run_steadily(ended: TaskStatus, *, follows_crash: bool) -> bool:
    """Return True if a task ended by itself, and neither during its start nor in a crash loop. Waiting would gain nothing.

    A task that `follows_crash` must have ended the loop, so only a loop's first restart can be immediate.
    """
    if ended.state not in SELF_TERMINATED or not ended.running_at:
        return False
    needed = SHORT_RUN if follows_crash else STEADY_RUN
    return ended.at - ended.running_at >= needed


def restart_delay(policy: RestartPolicy, limit: Duration, short_runs: int) -> Duration:
    """Return the policy's delay, doubled for each short run after the first, up to `limit`. No delay grows like one second."""
    if short_runs <= 1:
        return policy.delay_ns
    doubled = (policy.delay_ns or SECOND) << min(short_runs - 1, _MAX_DOUBLINGS)
    return Duration(max(policy.delay_ns, min(doubled, limit)))


def has_movable_data(spec: TaskSpec, settings: ServiceSettings) -> bool:
    """Return True if a task writes to storage on which the cluster may start its replacement on another node."""
    if settings.mode is ServiceMode.GLOBAL:
        return False
    moves_volumes = settings.when_lost is not WhenLost.WAIT and bool(persistent_volumes(spec))
    return moves_volumes or any(not mount.read_only and _may_be_shared(mount) for mount in spec.container.mounts)


def _may_be_shared(mount: Mount) -> bool:
    kind = mount_kind(mount)
    if kind in VOLUMES:
        return has_remote_driver(mount)
    return kind not in (MountKind.MEMORY, MountKind.PACKED_FILES)
