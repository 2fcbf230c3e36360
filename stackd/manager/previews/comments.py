"""Writes the comment that a pull request gets about its preview. No I/O.

Text from the branch or the cluster appears only inside a code block, and logs never do, because a comment may be public.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from stackd.api.control.applications import ApplicationState
from stackd.api.control.previews import PullRequestPreview
from stackd.base.ids import COMMIT_DIGITS
from stackd.manager.notify.plan_report import MAX_LINE_LENGTH, without_hostnames
from stackd.redaction.render import code_block

MAX_PROBLEMS = 5


def preview_comment(preview: PullRequestPreview, hide: Callable[[str], str], hostnames: Iterable[str]) -> str:
    """Describe a preview. `hide` removes private values from a message."""
    commit = f" at {preview.commit[:COMMIT_DIGITS]}" if preview.commit else ""
    parts = [f"**stackd** preview `{preview.source}`{commit}: **{preview.state.words}**"]
    parts += [_describe_url(preview, url) for url in preview.urls]
    problems = (*(f"failed: {service}" for service in preview.failed_services), *preview.problems)
    if problems:
        lines = without_hostnames(map(hide, problems[:MAX_PROBLEMS]), hostnames)
        parts.append(code_block(line[:MAX_LINE_LENGTH] for line in lines))
    if preview.commands:
        parts.append(code_block(preview.commands, "sh"))
    return "\n\n".join(parts)


def _describe_url(preview: PullRequestPreview, url: str) -> str:
    if preview.state is ApplicationState.LIVE:
        return url
    served = dict(preview.served_commits).get(url)
    if served is None:
        return f"{url} serves nothing"
    return f"{url} serves {served[:COMMIT_DIGITS]}"


def displaced_comment(failure: str) -> str:
    return f"{failure}\n\nAnother pull request has its place. The next push tries again."


def absent_comment(source: str, why: str) -> str:
    return f"**stackd** preview `{source}`: {why}."
