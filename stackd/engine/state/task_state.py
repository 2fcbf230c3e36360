"""The task state machine, shared by the engine, the agent and the simulator.

The names, order and gaps in the numbering follow SwarmKit (semantics 3). A task only moves to a higher state. The agent
advances it with `next_step`, one operation per call.
"""

from __future__ import annotations

import enum


class TaskState(enum.IntEnum):
    """The state of a task, used for both the observed and the desired state."""

    NEW = 0
    PENDING = 64
    ASSIGNED = 192
    ACCEPTED = 256
    PREPARING = 320
    READY = 384
    STARTING = 448
    RUNNING = 512
    COMPLETE = 576
    SHUTDOWN = 640
    FAILED = 704
    REJECTED = 768
    REMOVE = 800
    ORPHANED = 832

    @property
    def word(self) -> str:
        """Return the state's lower-case display name, such as `running`."""
        return self.name.lower()


DESIRED = frozenset(
    {TaskState.READY, TaskState.RUNNING, TaskState.COMPLETE, TaskState.SHUTDOWN, TaskState.REMOVE},
)
"""The task states that are valid as a desired state."""


SELF_TERMINATED = frozenset({TaskState.FAILED, TaskState.REJECTED, TaskState.COMPLETE})
"""The terminal states of a task that ended without being asked to stop."""


class Stranded(enum.StrEnum):
    """The role of a task that may still be running on a silent node (`slots.nodes.stranded`)."""

    IDLE = "idle"
    """Other replicas get its traffic."""
    SERVING = "serving"


class EarlyCheck(enum.StrEnum):
    """The effect of a health check that passes before the first regular one (`update.early_checks`)."""

    SERVE = "serve"
    """The task gets traffic, but stays STARTING until a regular check passes."""
    RUN = "run"


class Step(enum.Enum):
    """The next operation that the agent performs on a task."""

    NOTHING = "nothing"
    ACCEPT = "accept"
    PREPARE = "prepare"
    HOLD_READY = "hold-ready"
    START = "start"
    WAIT = "wait"
    STOP = "stop"


_STEP = {
    TaskState.NEW: Step.ACCEPT,
    TaskState.PENDING: Step.ACCEPT,
    TaskState.ASSIGNED: Step.ACCEPT,
    TaskState.ACCEPTED: Step.PREPARE,
    TaskState.PREPARING: Step.PREPARE,
    TaskState.READY: Step.START,
    TaskState.STARTING: Step.START,
    TaskState.RUNNING: Step.WAIT,
}


def is_terminal(state: TaskState) -> bool:
    """Return True if a task in the observed `state` will never run again."""
    return state > TaskState.RUNNING


def has_process(state: TaskState) -> bool:
    """Return True if a task's program has been started and hasn't ended. RUNNING means more: that the task is healthy."""
    return TaskState.STARTING <= state <= TaskState.RUNNING


def is_valid_transition(old: TaskState, new: TaskState) -> bool:
    """Return True if a task may go from state `old` to state `new`. States only move forward."""
    return new > old


def next_step(observed: TaskState, desired: TaskState) -> Step:
    """Return the next operation that moves a task toward its `desired` state."""
    if is_terminal(observed):
        return Step.NOTHING
    if desired > TaskState.COMPLETE:
        return Step.STOP
    if observed == TaskState.READY and desired <= TaskState.READY:
        return Step.HOLD_READY
    return _STEP[observed]


def fault_state(observed: TaskState) -> TaskState:
    """Return the task state after a fatal error: REJECTED before the task started, otherwise FAILED (semantics 3.4)."""
    return TaskState.REJECTED if observed < TaskState.STARTING else TaskState.FAILED
