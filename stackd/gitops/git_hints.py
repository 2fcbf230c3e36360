"""Hints for failed git commands. The cause can only be identified from the error output of git and ssh."""

from __future__ import annotations

import re

_HINTS = (
    (
        r"host key|host identification",
        (
            "run `ssh-keyscan HOST > FILE`, verify the server's fingerprint, then run `stackd source update {} --ssh-key "
            "KEY --known-hosts FILE`"
        ),
    ),
    (
        r"permission denied \(",
        (
            "add the public key to the repository as a deploy key, or use another key: `stackd source update {} --ssh-key "
            "KEY --known-hosts FILE`"
        ),
    ),
    (
        r"authentication failed|could not read (username|password)|returned error: 40[13]",
        "set a token with read access to the repository: `stackd source update {} --token-file FILE`",
    ),
    (
        r"ssl certificate|certificate (verif|subject)",
        "set the server's CA certificate: `stackd source update {} --ca FILE`",
    ),
    (
        r"not found|does not appear to be a git repository|does not exist",
        "check the URL and that the key or token has read access; use `stackd source update {}` to change them",
    ),
    (
        r"could not resolve|connection (refused|timed out|closed|reset)|(failed to|couldn't) connect|unreachable|no route to",
        "check that the managers can reach the server; stackd retries automatically, or run `stackd sync {}` to retry now",
    ),
)
"""Pairs of a git error pattern and the hint to show for it. The first match is used."""


def hint_for_git_error(source: str, code: str, message: str) -> str:
    """Return a hint for an error in fetching a git repository, or "" if the error is not from git or its cause is unknown."""
    matches = (text for pattern, text in _HINTS if re.search(pattern, message, re.IGNORECASE))
    return next(matches, "").format(source) if code == "source.git.failed" else ""
