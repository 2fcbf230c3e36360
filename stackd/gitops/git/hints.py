"""Hints for failed git commands. The cause can only be identified from the error output of git and ssh."""

from __future__ import annotations

import re

from stackd.gitops.git.command import NO_SPACE
from stackd.gitops.git.remote import keyscan_command

_HINTS = (
    (
        r"host key|host identification",
        (
            "run `{scan}`, verify the server's fingerprint, then run `stackd source update {source} --ssh-key "
            "KEY --known-hosts FILE`"
        ),
    ),
    (
        r"permission denied \(",
        (
            "add the public key to the repository as a deploy key, or use another key: `stackd source update {source} "
            "--ssh-key KEY --known-hosts FILE`"
        ),
    ),
    (
        r"authentication failed|could not read (username|password)|returned error: 40[13]",
        "set a token with read access to the repository: `stackd source update {source} --token-file FILE`",
    ),
    (
        r"ssl certificate|certificate (verif|subject)",
        "set the server's CA certificate: `stackd source update {source} --ca FILE`",
    ),
    (
        r"not found|does not appear to be a git repository|does not exist",
        "check the URL and that the key or token has read access; use `stackd source update {source}` to change them",
    ),
)
"""Pairs of a git error pattern and the hint to show for it. The first match is used."""

_OUTAGE = re.compile(
    r"could not resolve|connection (refused|closed|reset)|timed out|(failed to|couldn't) connect|unreachable|no route to"
    r"|(returned error:|HTTP) (429|5\d\d)|empty reply from server",
    re.IGNORECASE,
)

_OUTAGE_HINT = (
    "check that the managers can reach the server; stackd retries automatically, or run `stackd sync {}` to retry now"
)


def hint_for_git_error(source: str, url: str, code: str, message: str) -> str:
    """Return a hint for an error in fetching a git repository, or "" if the error is not from git or its cause is unknown."""
    if code == NO_SPACE:
        return f"free some space on that disk; stackd retries automatically, or run `stackd sync {source}` to retry now"
    if is_host_outage(code, message):
        return _OUTAGE_HINT.format(source)
    if code != "source.git.failed":
        return ""
    return _hint_for_setting(message).format(source=source, scan=keyscan_command(url))


def is_host_outage(code: str, message: str) -> bool:
    """Return True if the git host didn't answer or has failed, so that neither the files nor the login are at fault."""
    if code == "source.git.timeout":
        return True
    return code == "source.git.failed" and not _hint_for_setting(message) and _OUTAGE.search(message) is not None


def _hint_for_setting(message: str) -> str:
    return next((text for pattern, text in _HINTS if re.search(pattern, message, re.IGNORECASE)), "")
