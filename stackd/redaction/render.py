"""The forms in which text from stack files, commits and tasks is posted."""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import replace
from typing import TYPE_CHECKING

from stackd.base.control_characters import escape_line
from stackd.base.masking import Mask

if TYPE_CHECKING:
    from stackd.notify.commit_status import CommitStatus
    from stackd.notify.message import Notification

CHECK_OUTPUT = re.compile(r"(?<=unhealthy container): .*", re.DOTALL)
"""A health check's output. Nodes of all releases append it to the task's error, which other messages quote."""


def code_block(lines: Iterable[str], language: str = "text") -> str:
    """Return a Markdown code block, in which forges interpret nothing. Its content can't close it."""
    text = "\n".join(map(escape_line, lines))
    fence = "`" * max(3, *(len(run) + 1 for run in re.findall("`*", text)))
    return f"{fence}{language}\n{text}\n{fence}"


def public_notification(news: Notification, mask: Mask) -> Notification:
    """Return a notification without the private values that its messages and log lines quote."""
    what, why, then, effect = (public_message(text, mask) for text in (news.what, news.why, news.next, news.effect))
    news = replace(news, consequences=tuple(public_message(text, mask) for text in news.consequences))
    return replace(news, what=what, why=why, next=then, effect=effect, evidence=tuple(map(mask, news.evidence)))


def public_status(status: CommitStatus, mask: Mask) -> CommitStatus:
    """Return a commit status without the private values that its description quotes."""
    return replace(status, description=public_message(status.description, mask))


def public_message(message: str, mask: Mask) -> str:
    """Return a message without private values and the output of health checks."""
    return mask(CHECK_OUTPUT.sub("", message))
