"""When a node says that it can't do its work, and when that it can again. Pure: findings and times are arguments.

What is found is told at once, so that no new tasks come. That it lasts is told only after a while, since others do the work
then: a restart of the engine moves nothing. After a trouble that lasted, or that comes again and again, the node has to be well
for some time before it says so, and each time longer: tasks don't go back and forth.
"""

from __future__ import annotations

import msgspec

from stackd.engine.state.values import NodeTrouble

LASTING_SECONDS = 15.0
"""As long as a node may be silent before it is down. An engine with many containers takes some ten seconds to start anew; and
with the time to notice, the usual restart delay and the start, tasks run elsewhere within 30 s."""

REST_FIRST_SECONDS = 10.0
REST_MAX_SECONDS = 300.0
"""How long a node has to be well before it says so; it doubles each time that the trouble comes back."""

RELAPSE_SECONDS = 600.0
"""What comes later than this after the last trouble is another matter."""


class Fitness:
    """`trouble` is what there is to tell; None if the node is well."""

    def __init__(self) -> None:
        self.trouble: NodeTrouble | None = None
        self._looked_at: float | None = None
        self._sick_seconds = 0.0
        """How long the present trouble has been there in all: an engine that comes and goes isn't there."""
        self._well_since: float | None = None
        self._recovered_at = float("-inf")
        self._rest_seconds = 0.0

    def look(self, found: NodeTrouble | None, now: float) -> None:
        """The host was looked at, and this was found. `now` is in seconds that no change of the clock touches."""
        passed = now - self._looked_at if self._looked_at is not None else 0.0
        self._looked_at = now
        if found is not None:
            self._suffer(found, now, passed)
        elif self.trouble is not None:
            self._recover(self.trouble, now)

    def _suffer(self, found: NodeTrouble, now: float, passed: float) -> None:
        """`passed` is the time since the last look: it was well then at best."""
        if self.trouble is None:
            self._sick_seconds = 0.0
            is_relapse = now - self._recovered_at < RELAPSE_SECONDS
            self._rest_seconds = min(max(2 * self._rest_seconds, REST_FIRST_SECONDS), REST_MAX_SECONDS) if is_relapse else 0.0
        self._sick_seconds += passed
        self._well_since = None
        was_lasting = self.trouble is not None and self.trouble.lasting
        self.trouble = msgspec.structs.replace(found, lasting=was_lasting or self._sick_seconds >= LASTING_SECONDS)

    def _recover(self, trouble: NodeTrouble, now: float) -> None:
        if self._well_since is None:
            self._well_since = now
            if trouble.lasting:
                self._rest_seconds = max(self._rest_seconds, REST_FIRST_SECONDS)
            told = f"{trouble.reason} until a moment ago; watched for {self._rest_seconds:g} s"
            self.trouble = msgspec.structs.replace(trouble, reason=told)
        if now - self._well_since >= self._rest_seconds:
            self.trouble = None
            self._recovered_at = now
