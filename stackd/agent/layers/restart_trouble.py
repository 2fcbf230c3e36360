"""Judges by the end of a task whether its container is fit to be started again as it is. Pure."""

from __future__ import annotations

from stackd.agent.executor.exit_status import KILLED_CODE
from stackd.base.time import SECOND, Duration, Instant
from stackd.engine.state.status import TaskStatus
from stackd.engine.state.task_state import TaskState

START_TIME = Duration(10 * SECOND)
"""Time after which a program that nothing checks has started successfully, as for Docker's restart policies."""


def trouble_of(ended: TaskStatus, *, running_at: Instant, is_checked: bool) -> str:
    """Return why a task's end casts doubt on its container, or "". `running_at` is 0 if the task never became RUNNING."""
    if ended.state is not TaskState.FAILED or ended.is_interrupted:
        return ""
    if "unhealthy container" in ended.error:
        return "it was unhealthy"
    if not ended.container_from or ended.message in ("fenced", "shutdown"):
        return ""
    is_early = not is_checked and ended.at - running_at < START_TIME and ended.exit_code != KILLED_CODE
    return "it failed to start again" if not running_at or is_early else ""
