"""Reads the error output of git and ssh: which cause it names, and which of its lines are worth showing. Pure.

Only the summary is stored, and hints are chosen from it later. So it always has the line that names the cause.
"""

from __future__ import annotations

import enum
import re

from stackd.base.truncation import truncate_middle

MAX_LINES = 5
"""Lines in a summary. They are the last ones, because a server's greeting comes before its refusal."""

MAX_LINE_LENGTH = 300


class Cause(enum.Enum):
    """The causes that have a hint, each with its pattern. The first that matches counts."""

    HOST_KEY = r"host key verification failed|host key is known|host key for \S+ has changed"
    KEY = r"permission denied \(|public key authentication failed"
    TOKEN = r"authentication failed|could not read (username|password)|returned error: 40[13]"
    CERTIFICATE = r"ssl certificate|certificate (verif|subject)"
    ACCESS = (
        r"not (be )?found|cannot find repository|does not appear to be a git repository|does not exist"
        r"|not (authorized|allowed) to|access denied|no access|permission to \S+ denied"
    )
    OUTAGE = (
        r"could not resolve|connection (refused|closed|reset)|timed out|(failed to|couldn't) connect|unreachable|no route to"
        r"|(returned error:|HTTP) (429|5\d\d)|empty reply from server"
    )

    def is_in(self, text: str) -> bool:
        return re.search(self.value, text, re.IGNORECASE) is not None


_FRAME = re.compile(r"(?:(?:remote|error|Gitea|Forgejo):)?[\s@=*#+|_-]*|@ .* @")
_WARNING = re.compile(r"[Ww]arning:|\*\* ")  # OpenSSH 10.1 warns with stars of a key exchange that isn't post-quantum

_SSH_ADVICE = (
    "IT IS POSSIBLE THAT SOMEONE",
    "Someone could be eavesdropping",
    "It is also possible that a host key",
    "Please contact your system administrator",
    "Add correct host key in",
    "Offending ",
    "remove with:",
    "ssh-keygen -f",
)
"""The beginnings of ssh's advice after a host key has changed. It names a file that users can't edit."""


def cause_of(text: str) -> Cause | None:
    return next((cause for cause in Cause if cause.is_in(text)), None)


def summarize(stderr: str) -> str:
    """Return the last lines up to git's first fatal one, as one line, without frames and warnings."""
    lines = _meaningful_lines(stderr)
    end = next((index for index, line in enumerate(lines) if line.startswith("fatal:")), len(lines))
    shown = lines[: end + 1][-MAX_LINES:]
    cause = cause_of("\n".join(lines))
    if cause is not None and not any(map(cause.is_in, shown)):
        shown.insert(0, next(filter(cause.is_in, lines)))
    texts = (truncate_middle(line.removeprefix("fatal: ").rstrip("."), MAX_LINE_LENGTH) for line in shown)
    return "; ".join(dict.fromkeys(texts))


def _meaningful_lines(stderr: str) -> list[str]:
    joined = re.sub(r"(sent by the remote host is)\s+", r"\1 ", stderr)  # ssh puts the fingerprint on a line of its own
    lines = (line.strip() for line in joined.splitlines())
    return [line for line in lines if not (_FRAME.fullmatch(line) or _WARNING.match(line) or line.startswith(_SSH_ADVICE))]
