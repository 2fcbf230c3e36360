"""Writes the comment that a pull request gets about its preview. No I/O.

Text from the branch or the cluster appears only inside a code block, and logs never do, because a comment may be public.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from stackd.api.control.previews import PullRequestPreview
from stackd.base.ids import COMMIT_DIGITS
from stackd.manager.notify.plan_report import MAX_LINE_LENGTH, without_hostnames
from stackd.redaction.render import code_block

MAX_PROBLEMS = 5


def preview_comment(preview: PullRequestPreview, hide: Callable[[str], str], hostnames: Iterable[str]) -> str:
    """Describe a preview. `hide` removes private values from a message."""
    commit = f" at {preview.commit[:COMMIT_DIGITS]}" if preview.commit else ""
    parts = [f"**stackd** preview `{preview.source}`{commit}: **{preview.state.words}**", *preview.urls]
    if preview.problems:
        lines = without_hostnames(map(hide, preview.problems[:MAX_PROBLEMS]), hostnames)
        parts.append(code_block(line[:MAX_LINE_LENGTH] for line in lines))
    if preview.commands:
        parts.append(code_block(preview.commands, "sh"))
    return "\n\n".join(parts)


def absent_comment(source: str, why: str) -> str:
    return f"**stackd** preview `{source}`: {why}."
