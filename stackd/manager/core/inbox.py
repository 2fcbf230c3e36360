"""The queue of commands and reports that wait for the loop that changes the cluster state (`Writer`), and their batching.

A batch is limited by encoded size as well as by count, because specs, configs, secrets and status reports go into the Raft log
entry unchanged and an entry has a maximum size. Each submitter gets exactly one result: its replies or an error.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field

from stackd.base.errors import StackdError
from stackd.engine.admit.inputs import OBSERVATIONS, Input, Reply
from stackd.engine.admit.precondition import Precondition
from stackd.manager.core.input_size import encoded_size
from stackd.util.retry import wait_event

INBOX_LIMIT = 10_000
"""Maximum number of requests queued for the loop that changes the cluster state. Further submitters must retry, so that a flood
cannot exhaust memory.
"""

BATCH_LIMIT = 400
"""Maximum number of queued requests that are processed into one Raft log entry. This bounds how long one batch blocks the event
loop.
"""

BATCH_BYTES = 300 * 1024
"""Maximum encoded size of the queued requests that are processed into one Raft log entry. It leaves room for the resulting
state changes within the entry's 1 MiB limit. A larger request is processed alone.
"""


@dataclass(slots=True)
class Submission:
    """One caller's queued request to change the cluster state: commands or status reports that are processed together and in
    order, and the future for their replies.
    """

    inputs: tuple[Input, ...]
    future: asyncio.Future[tuple[Reply, ...]] | None = None
    precondition: Precondition | None = None
    size: int = field(init=False)

    def __post_init__(self) -> None:
        self.size = sum(encoded_size(one, BATCH_BYTES) for one in self.inputs)

    @property
    def is_observation(self) -> bool:
        """Return True if this request holds only status reports or timer events, and no user command. After a failed Raft log
        write, those are retried, while commands fail.
        """
        return all(isinstance(one, OBSERVATIONS) for one in self.inputs)

    def reply(self, replies: Sequence[Reply]) -> None:
        if self.future is not None and not self.future.done():
            self.future.set_result(tuple(replies))

    def fail(self, error: StackdError) -> None:
        if self.future is not None and not self.future.done():
            self.future.set_exception(error)


class Inbox:
    """FIFO queue of the commands and status reports that wait to be turned into Raft log entries."""

    def __init__(self) -> None:
        self._waiting: deque[Submission] = deque()
        self._arrived = asyncio.Event()

    def __len__(self) -> int:
        return len(self._waiting)

    @property
    def is_full(self) -> bool:
        return len(self._waiting) >= INBOX_LIMIT

    def put(self, submission: Submission) -> None:
        self._waiting.append(submission)
        self._arrived.set()

    def put_back(self, submissions: Sequence[Submission]) -> None:
        """Put submissions back at the front of the queue, keeping their order."""
        self._waiting.extendleft(reversed(submissions))
        self._arrived.set()

    async def wait(self, seconds: float | None) -> None:
        """Wait until the queue is not empty, for at most `seconds` (None: no limit)."""
        if self._waiting:
            return
        self._arrived.clear()
        await wait_event(self._arrived, seconds)  # the caller checks what is due

    def take_batch(self) -> list[Submission]:
        """Dequeue the requests for the next Raft log entry: as many as the count and size limits allow, and at least one if any
        is queued. One with a precondition is alone, so that no other input acts between its check and its effect.
        """
        batch: list[Submission] = []
        size = 0
        while self._waiting and len(batch) < BATCH_LIMIT:
            size += self._waiting[0].size
            if batch and (size > BATCH_BYTES or batch[0].precondition or self._waiting[0].precondition):
                break
            batch.append(self._waiting.popleft())
        return batch

    def fail_commands(self, error: StackdError) -> None:
        """Remove the queued commands and fail them with `error`. Status reports and timers stay queued in order."""
        commands = [submission for submission in self._waiting if not submission.is_observation]
        self._waiting = deque(submission for submission in self._waiting if submission.is_observation)
        fail(commands, error)

    def fail_all(self, error: StackdError) -> None:
        """Remove all queued submissions and fail them with `error`."""
        waiting, self._waiting = self._waiting, deque()
        fail(waiting, error)


def fail(submissions: Iterable[Submission], error: StackdError) -> None:
    """Fail each unanswered submission with `error`."""
    for submission in submissions:
        submission.fail(error)
