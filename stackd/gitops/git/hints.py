"""Hints for failed git commands. The cause can only be identified from the error output of git and ssh."""

from __future__ import annotations

from stackd.gitops.git.command import NO_SPACE
from stackd.gitops.git.failures import Cause, cause_of
from stackd.gitops.git.remote import keyscan_command

_HINTS = {
    Cause.HOST_KEY: (
        "run `{scan}`, verify the server's fingerprint, then run `stackd source update {source} --ssh-key "
        "KEY --known-hosts FILE`"
    ),
    Cause.KEY: (
        "add the public key to the repository as a deploy key, or use another key: `stackd source update {source} "
        "--ssh-key KEY --known-hosts FILE`"
    ),
    Cause.TOKEN: "set a token with read access to the repository: `stackd source update {source} --token-file FILE`",
    Cause.CERTIFICATE: "set the server's CA certificate: `stackd source update {source} --ca FILE`",
    Cause.ACCESS: (
        "check the URL and that the key or token has read access; use `stackd source update {source}` to change them"
    ),
    Cause.OUTAGE: (
        "check that the managers can reach the server; stackd retries automatically, or run `stackd sync {source}` to retry now"
    ),
}


def hint_for_git_error(source: str, url: str, code: str, message: str) -> str:
    """Return a hint for an error in fetching a git repository, or "" if the error is not from git or its cause is unknown."""
    if code == NO_SPACE:
        return f"free some space on that disk; stackd retries automatically, or run `stackd sync {source}` to retry now"
    cause = _cause(code, message)
    if cause is None:
        return ""
    return _HINTS[cause].format(source=source, scan=keyscan_command(url))


def is_host_outage(code: str, message: str) -> bool:
    """Return True if the git host didn't answer or has failed, so that neither the files nor the login are at fault."""
    return _cause(code, message) is Cause.OUTAGE


def _cause(code: str, message: str) -> Cause | None:
    if code == "source.git.timeout":
        return Cause.OUTAGE
    return cause_of(message) if code == "source.git.failed" else None
