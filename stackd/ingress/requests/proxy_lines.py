"""The line that HAProxy writes for a request, and what it means. No I/O.

HAProxy 2.6 has one format for all of a frontend's logs, so the access log has the same lines.
"""

from __future__ import annotations

import msgspec

from stackd.base.control_characters import escape_controls
from stackd.base.ids import TaskId
from stackd.base.time import MILLISECOND, Instant
from stackd.ingress.requests.records import SLOW_MS

LOG_FORMAT = (
    '{"time":"%[date,utime(%Y-%m-%dT%H:%M:%SZ)]","client":"%[var(txn.client),json(utf8s)]",'
    '"status":%ST,"bytes":%B,"milliseconds":%Ta,'
    '"task":"%[srv_name,regsub(^hop$,),regsub(^waiting$,),concat(,txn.task),field(1,.)]","termination":"%ts",'
    '"arrived_ms":%[var(txn.start,0)],"wait_ms":%[var(txn.took,-1)],"target":"%[var(txn.route),field(5,|)]","backend":"%b",'
    '"inner":"%[var(txn.task),json(utf8s)]","dropped_by":"%[var(txn.dropped_by),field(1,.)]",'
    '"refusal":"%[var(txn.refusal),json(utf8s)]",'
    '"method":"%[capture.req.method,json(utf8s)]","host":"%[var(txn.host),json(utf8s)]","path":"%[var(txn.path),json(utf8s)]"}'
)
"""The texts that the visitor has chosen come last, so that a line which is cut loses nothing else."""

MAX_LINE_BYTES = 2_048
"""Length at which HAProxy cuts a line for the pipe. Up to 4,096 bytes, the lines of two processes can't mix."""

MAX_TEXT_LENGTH = 512

UNANSWERED = ".unanswered"
"""The end of `inner` if an internal frontend has made the answer itself. Its termination state doesn't reach the line."""

_NOTHING = ("", "-")
_NO_TASK = (*_NOTHING, "waiting", "dashboard", "daemon")
_LONGEST_UNFINISHED_END = len('\\u0000","host":"')

_NO_ANSWER = "the task closed the connection without a valid answer"
_TIMED_OUT = "the task didn't answer in time"
_NONE_AVAILABLE = "no task was available"
_UNREACHABLE = "the task couldn't be reached"

_REASONS = {
    "SC": _UNREACHABLE,
    "sC": "the connection to the task timed out",
    "sQ": _NONE_AVAILABLE,
    "SH": _NO_ANSWER,
    "sH": _TIMED_OUT,
    "PH": "the task's answer wasn't valid HTTP, or its headers were too large",
    "SD": "the task closed the connection in the middle of its answer",
    "sD": "the task fell silent in the middle of its answer",
    "PD": "the body of the request or the answer wasn't valid HTTP",
    "CD": "the visitor left in the middle of the answer",
    "cD": "the visitor stopped sending or reading",
    "cH": "the visitor stopped sending the request",
    "cR": "the visitor stopped sending the request",
}
"""By termination state (HAProxy's manual, "Session state at disconnection")."""

_REASONS_BY_CAUSE = {
    "R": "the proxy ran out of memory, sockets or ports",
    "I": "the proxy had an internal error",
    "D": "the task was found to be down",
    "K": "the connection was ended because its task was removed",
}


class ProxyLine(msgspec.Struct, frozen=True, gc=False):
    """The fields of LOG_FORMAT. HAProxy writes "-" or -1 for a value that it lacks."""

    client: str
    status: int
    bytes: int
    milliseconds: int
    task: str
    termination: str
    arrived_ms: int
    wait_ms: int
    target: str
    backend: str
    inner: str
    dropped_by: str
    refusal: str
    method: str = ""
    host: str = ""
    path: str = ""

    @property
    def at(self) -> Instant:
        return Instant(self.arrived_ms * MILLISECOND)

    @property
    def is_abandoned(self) -> bool:
        """Return True if the visitor left before the answer began. HAProxy logs a status that nobody has got."""
        return self.termination in ("CR", "CQ", "CC", "CH")

    @property
    def sent_status(self) -> int:
        return 0 if self.is_abandoned else max(self.status, 0)

    @property
    def waited_ms(self) -> int:
        return max(0, self.wait_ms if self.wait_ms >= 0 else self.milliseconds)

    @property
    def is_failed_or_slow(self) -> bool:
        return self.sent_status >= 500 or self.waited_ms >= SLOW_MS

    @property
    def is_unanswered(self) -> bool:
        """Return True if the proxy has made the answer, or there was none."""
        return self.inner.endswith(UNANSWERED) or self.termination[1:] not in ("-", "D", "L")

    @property
    def task_id(self) -> TaskId:
        """Return the task that answered. Without an answer, it is the one that dropped the request, or was tried last."""
        candidates = (self.dropped_by, self.task) if self.is_unanswered else (self.task,)
        return TaskId(next((task for task in candidates if task not in _NO_TASK), ""))


_decode = msgspec.json.Decoder(ProxyLine).decode


def parse_line(line: bytes) -> ProxyLine | None:
    """Read a line, also one that HAProxy has cut. Return None for any other message."""
    try:
        return _decode(line)
    except msgspec.DecodeError, UnicodeError:
        pass
    for extra in range(_LONGEST_UNFINISHED_END):
        try:
            return _decode(line[: len(line) - extra] + '…"}'.encode())
        except msgspec.DecodeError, UnicodeError:
            continue
    return None


def visitor_text(text: str) -> str:
    """Return a text that a visitor has chosen as one short line without control characters."""
    if text == "-":
        return ""
    if not text.isprintable():
        text = escape_controls(text).translate({code: f"\\u{code:04x}" for code in (9, 10, 13, 0x2028, 0x2029)})
    return text if len(text) <= MAX_TEXT_LENGTH else f"{text[: MAX_TEXT_LENGTH - 1]}…"


def explain(line: ProxyLine) -> str:
    """Say why the proxy gave up on a request. Return "" if it didn't, or a rule of the route has answered as it should."""
    if line.is_abandoned:
        return "the visitor left before the answer began"
    if line.refusal not in _NOTHING:
        return f"the proxy answered: {line.refusal}"
    if line.backend == "maintenance":
        return "the service was stopped"
    if line.status >= 500 and line.is_unanswered and (reason := _explain_server_error(line)):
        return reason
    return _REASONS.get(line.termination) or _REASONS_BY_CAUSE.get(line.termination[:1], "")


def _explain_server_error(line: ProxyLine) -> str:
    """Explain the proxy's own 5xx by its status, where the termination state says too little."""
    if line.termination == "PR":
        return "the route's rules couldn't be applied"
    if line.termination == "LR":  # the rules pass on that service's answer, and name a `refusal` for their own
        return "the authentication service failed, or had no task"
    if line.status == 503 and not line.task_id:
        return _NONE_AVAILABLE
    if line.termination in _REASONS and not line.inner.endswith(UNANSWERED):
        return ""
    return {502: _NO_ANSWER, 503: _UNREACHABLE, 504: _TIMED_OUT}.get(line.status, "")
