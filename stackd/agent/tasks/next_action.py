"""Decides what a task's runner does next. It refines `task_state.next_step` with what only the node knows, and does no I/O."""

from __future__ import annotations

import enum
from collections.abc import Callable
from dataclasses import dataclass
from typing import NamedTuple, assert_never

from stackd.agent.executor.base import TaskContext
from stackd.engine.state.networks.properties import PREDEFINED
from stackd.engine.state.task_state import Step, TaskState, has_process, is_terminal, next_step
from stackd.spec.stack import TaskSpec


class Operation(enum.Enum):
    """Work on a task. Each operation is idempotent, so it may be cancelled and picked up again."""

    ADOPT = enum.auto()
    ACCEPT = enum.auto()
    PREPARE = enum.auto()
    PREPARE_AGAIN = enum.auto()
    RELEASE_MOUNTS = enum.auto()
    HOLD_READY = enum.auto()
    EXPECT_START = enum.auto()
    START = enum.auto()
    WATCH = enum.auto()
    STOP = enum.auto()
    FENCE_OFF = enum.auto()
    STOP_FOR_HOST = enum.auto()
    STOP_WITHOUT_NETWORK = enum.auto()
    KEEP_STOPPED = enum.auto()
    REMOVE = enum.auto()
    FORGET = enum.auto()


class Wait(enum.Enum):
    """A reason to do nothing, with the task's status message."""

    IDLE = ""
    INPUTS = "waiting for {missing} from the manager"
    LEASE = "waiting for a lease from the manager"
    PREDECESSOR = "waiting for the previous task in this slot to stop"
    CONTAINER = "waiting for another task's container"
    NETWORK_USERS = "waiting for other tasks in this task's network namespace to stop"
    DEPENDENTS = "waiting for the tasks that depend on this one to stop"
    VOLUME = "waiting for a volume backup or restore to finish"
    MIRROR = "waiting for {mirror}"


class Presence(enum.Enum):
    """The agent's knowledge of a task's container or directory on the host."""

    UNKNOWN = enum.auto()
    AS_REPORTED = enum.auto()
    LOST = enum.auto()
    """The task is READY without a container: that disappeared while the agent was down, or is still its predecessor's."""
    REMOVED = enum.auto()


@dataclass(slots=True)
class LocalOrders:
    """The node's own demands on a task, besides the manager's desired state."""

    is_discarded: bool = False
    is_restarting: bool = False
    is_vacating: bool = False
    """A successor waits for the ended task's container."""
    is_fenced: bool = False
    """The node's lease has expired, so the task must not start."""
    is_fenced_off: bool = False
    """The lease expired after the task had started, so it must stop even if the lease is renewed."""
    is_host_stopping: bool = False
    is_hurried: bool = False
    """The host is shutting down, so a stop that is under way doesn't wait for requests."""
    has_begun_stop: bool = False
    """The task may have got its stop signal, so it no longer waits for its dependents."""


class Surroundings(NamedTuple):
    """Live questions about the rest of the node. Each is asked only when its answer matters."""

    missing_inputs: Callable[[], str] = str
    """Returns a description of what the manager hasn't sent yet, or ""."""
    is_slot_busy: Callable[[], bool] = bool
    """Returns True while another task of the same slot is still stopping on this node."""
    is_volume_locked: Callable[[], bool] = bool
    """Returns True while a volume that the task needs is locked for a backup, restore or move."""
    has_lost_network: Callable[[], bool] = bool
    """Returns True if the task shares the network namespace of a task that has ended or is being stopped."""
    is_network_in_use: Callable[[], bool] = bool
    """Returns True while another task runs in this task's network namespace."""
    is_slot_taken: Callable[[], bool] = bool
    """Returns True while this node has an unfinished task in this task's slot."""
    has_stopping_dependents: Callable[[], bool] = bool
    """Returns True while a task on this node that `stops_before` this one is stopping."""
    awaits_container: Callable[[], bool] = bool
    """Returns True while the container that the task will take over, or whose network it will share, isn't available."""
    awaited_mirror: Callable[[], str] = str
    """Returns what must happen to the mirror of one of the task's volumes before it may start, or ""."""


def next_action(
    state: TaskState,
    desired: TaskState,
    presence: Presence,
    orders: LocalOrders,
    node: Surroundings,
    *,
    starts_soon: bool = False,
    has_mounts: bool = False,
) -> Operation | Wait:
    """Return the operation that a task needs now, or the reason why it waits. `has_mounts` means that it is prepared."""
    if presence is Presence.UNKNOWN:
        return Operation.ADOPT
    is_wanted = desired <= TaskState.COMPLETE
    if (orders.is_host_stopping or not is_wanted) and has_process(state):
        if node.is_network_in_use():
            return Wait.NETWORK_USERS
        if not (orders.has_begun_stop or orders.is_fenced_off) and node.has_stopping_dependents():
            return Wait.DEPENDENTS
    if orders.is_host_stopping and has_process(state):
        return Operation.STOP_FOR_HOST
    if is_wanted and not is_terminal(state):
        if orders.is_host_stopping:
            return Wait.IDLE
        if orders.is_fenced_off:
            return Operation.FENCE_OFF
        if node.has_lost_network():
            return Operation.STOP_WITHOUT_NETWORK
    match next_step(state, desired):
        case Step.ACCEPT:
            return Operation.ACCEPT
        case Step.PREPARE | Step.HOLD_READY | Step.START if node.awaited_mirror():
            return Operation.RELEASE_MOUNTS if has_mounts and state < TaskState.STARTING else Wait.MIRROR
        case Step.PREPARE if node.is_volume_locked():
            return Wait.VOLUME
        case Step.PREPARE:
            return Wait.INPUTS if node.missing_inputs() else Operation.PREPARE
        case Step.START if orders.is_fenced:
            return Wait.LEASE
        case Step.START if state < TaskState.STARTING and node.is_slot_busy():
            return Wait.PREDECESSOR
        case Step.START if state < TaskState.STARTING and node.is_volume_locked():
            return Wait.VOLUME
        case Step.HOLD_READY | Step.START if state is TaskState.READY and node.awaits_container():
            return Wait.CONTAINER
        case Step.HOLD_READY | Step.START if presence is Presence.LOST:
            return Wait.INPUTS if node.missing_inputs() else Operation.PREPARE_AGAIN
        case Step.HOLD_READY if starts_soon:
            return Operation.EXPECT_START
        case Step.HOLD_READY:
            return Operation.HOLD_READY
        case Step.START:
            return Operation.START
        case Step.WAIT:
            return Operation.WATCH
        case Step.STOP:
            return Operation.STOP
        case Step.NOTHING:  # a finished task's container and logs are kept until the manager deletes the task
            if (orders.is_restarting or orders.is_vacating or desired == TaskState.REMOVE) and presence is not Presence.REMOVED:
                return Operation.REMOVE
            if orders.is_discarded or orders.is_restarting:
                return Operation.FORGET
            if is_terminal(state) and presence is not Presence.REMOVED:
                return Operation.KEEP_STOPPED
            return Wait.IDLE
        case unknown:
            assert_never(unknown)


def missing_inputs(spec: TaskSpec, context: TaskContext) -> str:
    """Return a description of the configs, secrets and networks that the manager hasn't sent yet, or ""."""
    container = spec.container
    files = sum(ref.digest not in context.files for ref in (*container.configs, *container.secrets))
    known = context.networks.keys() | PREDEFINED
    networks = sum(attachment.network not in known for attachment in spec.networks)
    parts = [f"{files} configs or secrets"] if files else []
    return " and ".join([*parts, f"{networks} networks"] if networks else parts)
