"""What to do about a repository that git can't read. Only git's and ssh's words tell the causes apart."""

from __future__ import annotations

import re

_ADVICE = (
    (
        r"host key|host identification",
        "`ssh-keyscan HOST > FILE`, compare the fingerprint with the server's, then"
        " `stackd source update {} --ssh-key KEY --known-hosts FILE`",
    ),
    (
        r"permission denied \(",
        "add the public key to the repository as a deploy key, or give another one:"
        " `stackd source update {} --ssh-key KEY --known-hosts FILE`",
    ),
    (
        r"authentication failed|could not read (username|password)|returned error: 40[13]",
        "give a token that may read the repository: `stackd source update {} --token-file FILE`",
    ),
    (
        r"ssl certificate|certificate (verif|subject)",
        "name the root certificate of the server: `stackd source update {} --ca FILE`",
    ),
    (
        r"not found|does not appear to be a git repository|does not exist",
        "check the URL, and that the key or token may read this repository; `stackd source update {}` changes both",
    ),
    (
        r"could not resolve|connection (refused|timed out|closed|reset)|(failed to|couldn't) connect|unreachable|no route to",
        "check that the managers reach the server; stackd tries again by itself, `stackd sync {}` at once",
    ),
)
"""The first that fits counts."""


def advice_on_git(source: str, code: str, message: str) -> str:
    """The next step after this error of a source; "" if git hasn't failed, or the cause isn't known."""
    fitting = (text for pattern, text in _ADVICE if re.search(pattern, message, re.IGNORECASE))
    return next(fitting, "").format(source) if code == "source.git.failed" else ""
