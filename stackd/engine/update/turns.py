"""Starts the turns of outdated replicas, and prepares the new tasks of the replicas that come next (design/releases).

A turn is a replica's permission to be updated now. `updater` calls `Turns.give` at the end of a pass, with the number of turns
and stops that `rule` allows. The least fit replicas go first, so a second broken release lands on the replicas that the first
has already broken (semantics 8.1).

A new task is prepared while the old task still serves: its node pulls the image and creates the container. SwarmKit stops the
old task at once, so there the pull is downtime, and a missing image costs a working task.

A replica's `fitness` describes its old task. `is_up` means that the task is worth keeping, and `is_missing` that the replica
should have a ready task but has none:

    fitness       the old task                                is_up   is_missing
    UNPLACEABLE   has no node                                 no      no
    BROKEN        isn't running, and isn't expected to        no      yes
    DOUBTFUL      is starting, or is unhealthy                yes     yes
    DOUBTFUL      is ready, but hasn't shown that it lasts    yes     no
    SERVING       is ready, and is expected to last           yes     no
"""

from __future__ import annotations

from collections.abc import Sequence

from stackd.base.time import after
from stackd.engine.slots.ordering.stop_order import awaited_dependents, waits_for_dependents
from stackd.engine.slots.readiness import is_checked, is_running_and_healthy
from stackd.engine.slots.releases.ready_answers import awaits_old_answers, awaits_rejected_version
from stackd.engine.slots.replacement_order import OrderReason, Outgoing, ReplacementOrder, replacement_order, task_starts_first
from stackd.engine.slots.restart_attempts import attempts_so_far
from stackd.engine.slots.rollout_state import update_config_of
from stackd.engine.slots.routes.unreachable_tasks import would_cut_off
from stackd.engine.slots.slot_set import SlotSet
from stackd.engine.slots.slots import is_unplaceable
from stackd.engine.state.model import Task
from stackd.engine.state.networks.fixed_addresses import AWAITS_ADDRESS
from stackd.engine.state.status import Rollout
from stackd.engine.state.task_state import TaskState, is_terminal
from stackd.engine.update.fitness import Fitness
from stackd.engine.update.next_turns import announce_next_turns
from stackd.engine.update.port_exchange import tasks_giving_way
from stackd.engine.update.replicas import PREEMPTION_DELAY_NS, Phase, Replica
from stackd.engine.update.rollout import put_rollout
from stackd.engine.update.rule import Allowance, is_missing
from stackd.spec.stack import UpdateOrder

LOOKAHEAD = 4
"""Tasks that are prepared ahead of their turn: enough to hide an image pull, and so few that a bad image costs little."""

LOOKAHEAD_MAX = 8
"""The limit for a larger batch, once a new task has started. Each is an idle container that a pause would have to discard."""


class Turns:
    """The turns that one pass gives to a service's replicas."""

    def __init__(self, slots: SlotSet, rollout: Rollout, allowance: Allowance) -> None:
        self._slots = slots
        self._draft = slots.draft
        self._service = slots.service
        self._rollout = rollout
        self._config = update_config_of(slots.service, rollout)
        self._allowance = allowance

    def give(self, replicas: Sequence[Replica]) -> None:
        """Start the turns that are allowed, and prepare tasks for the following turns."""
        draft = self._draft
        if self._withdraw_overlapping(replicas):
            draft.more[self._service.id] = None
            return
        outdated = [replica for replica in replicas if replica.phase is Phase.OUTDATED]
        self._adopt_prepared(outdated)
        outdated.sort(key=self._turn_order)
        # With `x-stackd.ready`, and in a revert, the old tasks get a short time to answer before any of them is replaced.
        awaits_answers = awaits_old_answers(draft, self._service) or awaits_rejected_version(self._service)
        if not awaits_answers:
            self._give_way_for_ports(outdated)
            outdated = [replica for replica in outdated if replica.phase is Phase.OUTDATED]
            self._start_turns(outdated)
        waiting = [replica for replica in outdated if replica.phase is Phase.OUTDATED]  # a turn has changed the others' phase

        if urgent := self._urgent_tasks(replicas):
            unscheduled = [task for task in urgent if not task.node_id]
            self._preempt_prepared(unscheduled, waiting)
            return  # further prepared tasks could take the ports or memory that the urgent tasks need
        self._prepare_ahead(replicas, waiting)
        announce_next_turns(self._slots, self._rollout, replicas, waiting)

    def _give_way_for_ports(self, outdated: Sequence[Replica]) -> None:
        """Start the turns that free a port in an exchange. They exceed `parallelism` if replicas share the port on a node."""
        if self._allowance.turns <= 0:
            return
        leaving = {task.id for task in tasks_giving_way(self._draft, self._service)}
        for replica in outdated:
            if any(task.id in leaving for task in replica.old):
                new = replica.new or self._prepare(replica)
                replica.new = self._slots.change(new, "another service takes over its port", order=UpdateOrder.STOP_FIRST)
                self._start_turn(replica)
                self._allowance.turns -= 1
                self._allowance.stops -= 1

    def _turn_order(self, replica: Replica) -> tuple[Fitness, bool]:
        """Return a sort key that puts the least fit replicas first. Among DOUBTFUL replicas, the missing ones come first."""
        is_present = replica.fitness is Fitness.SERVING or not is_missing(self._draft, replica)
        return replica.fitness, is_present

    def _urgent_tasks(self, replicas: Sequence[Replica]) -> list[Task]:
        """Return the new tasks that no node has accepted yet, although their replica has its turn and is down."""
        down = (replica for replica in replicas if replica.is_switching and not replica.is_up)
        tasks = (replica.new for replica in down if replica.new)
        return [task for task in tasks if self._draft.status_of(task.id).state <= TaskState.ASSIGNED]

    def _prepare_ahead(self, replicas: Sequence[Replica], waiting: Sequence[Replica]) -> None:
        """Prepare a task for each unused turn, and for a few turns more."""
        wanted = max(self._allowance.turns, 0) + self._lookahead(replicas)
        existing = sum(replica.prepared is not None for replica in waiting)
        lacking = max(wanted - existing, 0)
        unprepared = [replica for replica in waiting if replica.new is None and replica.is_up]
        for replica in self._draft.budgeted(self._service.id, unprepared[:lacking]):
            self._prepare(replica)

    def _lookahead(self, replicas: Sequence[Replica]) -> int:
        """Return how many tasks to prepare ahead. The number grows with the evidence that the new version works."""
        draft = self._draft
        started = [replica.new for replica in replicas if replica.new and draft.status_of(replica.new.id).started_at]
        if not started:
            return min(self._config.parallelism, LOOKAHEAD)
        batch = min(self._config.parallelism, LOOKAHEAD_MAX)
        has_passed_check = any(is_running_and_healthy(draft, task) and is_checked(draft, task) for task in started)
        if has_passed_check:
            return max(batch, LOOKAHEAD)
        return batch

    def _withdraw_overlapping(self, replicas: Sequence[Replica]) -> bool:
        """Remove the new tasks that would start beside an old one which has just got data. Return True if there were any."""
        has_removed = False
        for replica in replicas:
            new = replica.new
            if new is None or not self._starts_first(replica) or self._draft.status_of(new.id).state >= TaskState.RUNNING:
                continue
            has_data = self._order_for(replica).reason in (OrderReason.KEPT_VOLUME, OrderReason.OUTSIDE_DATA)
            if has_data and new.order is None:
                self._slots.remove(new, "the task that it replaces has written data, and must stop first")
                has_removed = True
        return has_removed

    def _order_for(self, replica: Replica) -> ReplacementOrder:
        outgoing = Outgoing(replica.old, replica.slot.latest.slot)
        return replacement_order(self._draft, self._service, self._slots.wanted.spec, rollout=self._rollout, outgoing=outgoing)

    def _adopt_prepared(self, outdated: Sequence[Replica]) -> None:
        """Reuse the tasks that an earlier update to the same spec has prepared."""
        for replica in outdated:
            new = replica.prepared
            if new is None or not new.replaces:
                continue
            if new.rollout == self._rollout.generation:
                continue
            if self._starts_first(replica) and new.node_id == replica.old[-1].node_id:
                # The task may rely on the ports and reservations of the old task, which will now keep running.
                self._slots.remove(new, "prepared for stop-first, but the update is now start-first")
                replica.new = None
            else:
                replica.new = self._slots.change(new, "reused by a newer update", rollout=self._rollout.generation)

    def _start_turns(self, outdated: Sequence[Replica]) -> None:
        """Start as many turns as are allowed, in the order of `outdated`.

        A DOUBTFUL replica that can't start yet reserves a turn. Suppose that one turn is free, replica 1 is unhealthy, and
        replica 2 serves. While replica 1 pulls the new image, replica 2 must not take the turn, or both could be down.

        If the new task of replica 1 finds no node, the turn goes to replica 2 after all. Other DOUBTFUL replicas then get no
        task for that turn, because their tasks would find no node either.
        """
        reserved_turns = 0
        tasks_without_node = 0
        for replica in self._draft.budgeted(self._service.id, outdated):
            free_turns = self._allowance.turns - reserved_turns + self._overdue_turns(replica)
            needs_turn = replica.fitness is not Fitness.UNPLACEABLE  # replicas without a node are all updated at once
            if needs_turn and free_turns <= 0:
                continue
            if self._take_turn(replica):
                continue
            if replica.fitness is not Fitness.DOUBTFUL:
                continue

            if replica.new is None and tasks_without_node < free_turns:
                replica.new = self._prepare(replica)
            if replica.new is not None and is_unplaceable(self._draft, replica.new):
                tasks_without_node += 1
                continue
            # After a new task has failed, the next attempt has a `gate` with the restart delay. Other replicas go ahead
            # meanwhile. No reason is known why such an attempt reserves no turn.
            reserves_turn = replica.new is None or replica.new.gate is None
            reserved_turns += int(reserves_turn)

    def _take_turn(self, replica: Replica) -> bool:
        """Let a replica use a free turn, and deduct it from the allowance. Return False if the replica can't start yet."""
        allowance = self._allowance
        stops_ready_task = self._stops_ready_task(replica)
        is_stop_allowed = allowance.stops > 0 or not stops_ready_task
        if not self._can_start(replica) or not is_stop_allowed:
            return False
        must_wait = self._ask_dependents_to_stop(replica)
        if not must_wait:
            self._start_turn(replica)
        # An UNPLACEABLE replica takes a turn too. The next pass frees that turn if the new task has no node either.
        allowance.turns -= 1
        if stops_ready_task:
            allowance.stops -= 1
        return True

    def _overdue_turns(self, replica: Replica) -> int:
        """Return the turns beyond `parallelism` that a replica may use because it fails its health check anyway.

        Such replicas may need each other to become ready. So each new task that is *overdue*, or still not ready after
        `monitor` and `delay`, lets one more unhealthy replica follow.
        """
        overdue = self._allowance.overdue
        may_use = overdue > 0 and self._fails_health_check(replica)
        return overdue if may_use else 0

    def _stops_ready_task(self, replica: Replica) -> bool:
        """Return True if a replica's turn would begin by stopping a ready task."""
        if self._starts_first(replica):
            return False
        return any(is_running_and_healthy(self._draft, task) for task in replica.old)

    def _ask_dependents_to_stop(self, replica: Replica) -> bool:
        """Ask a replica's dependents to stop first, as `web` stops before `db` (`x-stackd.stops_before`).

        Return True while the replica must wait for those services. It keeps its turn meanwhile.
        """
        draft = self._draft
        is_preparing = replica.new is not None and draft.status_of(replica.new.id).state < TaskState.READY
        if is_preparing and self._starts_first(replica):
            # A start-first turn begins before its task is prepared. Only look, or the dependents would be down during the pull.
            return bool(awaited_dependents(draft, self._service))
        # Each call records its task's wait, which stops the dependents. So no task may be skipped.
        waits = [waits_for_dependents(self._slots, task) for task in replica.old]
        must_wait = any(waits)
        has_waited = any(task.ready_to_stop_at for task in replica.old)
        if has_waited and not must_wait:
            # The wait has just ended, and doesn't count toward the progress deadline.
            self._rollout = put_rollout(draft, self._rollout, progress_at=draft.now)
        return must_wait

    def _fails_health_check(self, replica: Replica) -> bool:
        """Return True if a replica is missing because its old task fails its health check."""
        # A task that was restarted during the update may just be starting.
        before_update = (task for task in replica.old if task.created_at < self._rollout.started_at)
        is_unhealthy = any(self._draft.status_of(task.id).failed_check for task in before_update)
        return is_unhealthy and is_missing(self._draft, replica)

    def _starts_first(self, replica: Replica) -> bool:
        """Return True if a replica's old task keeps running while its new task starts. A broken task is never kept."""
        if replica.new is None or not replica.is_up:
            return False
        return task_starts_first(replica.new, self._service, self._rollout)

    def _can_start(self, replica: Replica) -> bool:
        """Return True if a replica's new task is far enough prepared for the turn to begin."""
        draft = self._draft
        new = replica.new
        if new is None:
            return not replica.is_up  # a replica that is down has nothing to lose, so it needs no prepared task
        if new.gate is not None and new.gate.not_before > draft.now:
            return False  # the restart delay isn't over
        status = draft.status_of(new.id)
        # A task that needs the old task's fixed address can't be prepared until the old task has stopped.
        awaits_address = status.reason == AWAITS_ADDRESS
        if not replica.is_up or awaits_address:
            return True
        is_accepted = status.state > TaskState.ASSIGNED
        is_prepared = status.state is TaskState.READY
        # With start-first, the old task keeps serving, so it is enough that a node has accepted the new task.
        is_far_enough = is_accepted if self._starts_first(replica) else is_prepared
        # The turn waits if HTTP requests can reach the old task's node, but not the new task's node.
        return is_far_enough and not would_cut_off(draft, self._service, new)

    def _start_turn(self, replica: Replica) -> None:
        """Let a replica's new task start: at once with start-first, and otherwise when the old tasks have stopped."""
        slots = self._slots
        new = replica.new or self._prepare(replica)
        if not new.replaces:
            # The updater didn't prepare this task, or `replaces` would be set. The task matches the spec again, as after a
            # change from A to B and back. Setting `replaces` records its turn.
            new = slots.change(new, "reused by the update", replaces=replica.old[-1].id, rollout=self._rollout.generation)
        replica.new = new
        replica.phase = Phase.STARTING
        if is_unplaceable(self._draft, new):
            # Request another pass. The turn may be over at once, and neither a node nor the scheduler would report anything.
            self._draft.more[self._service.id] = None
        if self._starts_first(replica):
            replica.new = slots.release(new, "started by the update")
            return
        for task in replica.old:
            slots.stop(task, "replaced by the update")
        replica.new = slots.start(new, "started by the update")

    def _preempt_prepared(self, unscheduled: Sequence[Task], waiting: Sequence[Replica]) -> None:
        """Remove the prepared tasks of serving replicas if a replica that is down finds no node in time.

        This ends a deadlock: the `unscheduled` tasks wait for resources, and the prepared tasks that have them wait for a turn.
        """
        if not unscheduled:
            return
        draft = self._draft
        due = after(min(task.created_at for task in unscheduled), PREEMPTION_DELAY_NS)
        if due > draft.now:
            draft.wake(due, self._service.id)
            return
        serving = (replica for replica in waiting if replica.fitness is Fitness.SERVING)
        for replica in serving:
            task = replica.prepared
            if task is not None and not is_terminal(draft.status_of(task.id).state):
                self._slots.remove(task, "removed to free resources for a task that is waiting for a node")

    def _prepare(self, replica: Replica) -> Task:
        """Create a replica's new task, which a node prepares but doesn't start."""
        predecessor = replica.old[-1] if replica.old else replica.slot.latest
        return self._slots.create_task(
            replica.slot.key,
            "the service has changed",
            held=True,
            rollout=self._rollout.generation,
            replaces=predecessor.id,
            restarts=attempts_so_far(self._draft, self._service, replica.slot),
            order=self._order_for(replica).override,
        )
