"""The rolling updater, which brings the replicas of a service to its newest version.

Read these modules first, in this order:

1. `updater`: one pass over a service. Its docstring follows a replica through an update.
2. `replicas`: the phase of each replica, and `fitness`: the order in which replicas are updated.
3. `rule`: how many replicas may be updated now, and `turns`: starting their new tasks.
4. `rollout`: the stored progress, failures, pause and rollback.
5. `versions`: the version that a rollback restores, and `containment`: the version that a restarted task gets.

The other modules each handle one situation, and can be read in any order:

- `canary`: a few new tasks are compared with the old tasks before the update begins.
- `check_opening`, then `release_check`, then `check_failures`: a release must pass the HTTP request of `x-stackd.ready`.
- `first_start`: a stopped service starts with a version that has never run.
- `standby`: a new task waits for a lock that the old task holds.
- `recovery`: a failed update works after all.
- `redirect_holds`: a release redirects to a host name that has no certificate yet.
- `early_checks` and `next_turns`: shorter waits on Docker.
- `rollout_messages`: the status message that users see.

These terms are used throughout. `engine.slots.readiness` has the exact rules for the first three.

- A task is *ready* if its health check passes or, without a check, if it listens where its predecessor did.
- A task is *stable* once it has been ready for `update_config.monitor`.
- A version is *proven* once the first batch of its update is stable.
- A *turn* is a replica's permission to be updated now. There are `update_config.parallelism` turns.
- A new task is *prepared* before its turn: its node pulls the image and creates the container. The task then waits in
  `TaskState.READY`, which is Swarm's name for that state and doesn't mean "ready" as above. `held=True` creates such a task.
- A new task *takes over* at the end of its turn. From then on, the replica no longer needs its old task.

These names come from `engine.state` and `engine.slots`:

- `draft` is the state with this step's writes, and `draft.former` returns a record as it was before the step.
- `draft.wake` sets a timer for another pass, and ignores a time that has passed. `draft.more` requests a pass at once.
- `draft.budgeted` yields items until the step's Raft log entry is full, and then requests another pass.
- A task is *live* until stackd tells it to stop, even if it hasn't started yet or has just crashed.
- `slots.stop` keeps a task in the task history, and `slots.remove` deletes its record once the task has stopped.
- `slots.release` lets a prepared task start now. `slots.start` first waits until the slot's previous task has stopped.
- `service.next` is a version that is queued, as behind a dependency. `service.submitted` is the service with that version.
- `service.iteration` is above 0 only for a job. A stored time of 0 means that the event hasn't happened.
"""
