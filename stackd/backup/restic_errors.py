"""Conversion of restic's exit codes and error output, which differ between its versions, to errors. No I/O."""

from __future__ import annotations

import re

import msgspec

from stackd.base.errors import Retry, StackdError
from stackd.base.truncation import truncate_middle

EXIT_UNREADABLE_FILES = 3
"""restic's exit code when some files could not be read; the snapshot contains the rest. This is expected while a volume is in
use, because files may be deleted during the backup.
"""

_RETRY = re.compile(r"returned error, retrying after \S+: (.+)\n")
_ACCESS_DENIED = re.compile(r"access key|access denied|signature we calculated|x509: ", re.IGNORECASE)
"""Matches restic errors that a retry can't fix: rejected credentials or an untrusted server certificate."""

_MISSING_REPOSITORY_TEXTS = ("no such file or directory", "does not exist", "file does not exist", "not exist")
"""Error texts that mean the repository doesn't exist yet, as opposed to an unreachable server. S3 uses the same text for an
unknown access key.
"""

_FULL_DISK_TEXTS = ("no space left on device", "disk quota exceeded")
"""Error texts of a full disk. restic prints them for each file, and its fatal message only counts the errors."""

_CAUSE_CHARACTERS = 300


def convert_error(code: int, text: str) -> StackdError:
    """Convert restic's exit code and stderr to a StackdError. Before restic 0.17, every failure has exit code 1."""
    words = _extract_fatal_message(text)
    if code == 12 or "wrong password" in words:
        return StackdError("backup.repository.password", "wrong password for the backup repository")
    locked = next((line for line in text.splitlines() if "already locked" in line), "")
    if code == 11 or locked:
        return StackdError("backup.repository.locked", f"the backup repository is locked: {locked or words}", retry=Retry.LATER)
    if code == 10 or (
        "config file" in words and "Access Key" not in words and any(sign in words for sign in _MISSING_REPOSITORY_TEXTS)
    ):
        hint = "mount the repository's disk if it isn't mounted, or run `stackd backup target add` to create a repository"
        return StackdError("backup.repository.missing", "no restic repository found", hint=hint)
    if full := next((line for line in text.splitlines() if any(sign in line.lower() for sign in _FULL_DISK_TEXTS)), ""):
        hint = "free up space on the full disk, and try again"
        return failure(f"the disk is full: {truncate_middle(full, _CAUSE_CHARACTERS)}", hint)
    if code == EXIT_UNREADABLE_FILES:
        return failure(f"some files could not be read: {words}")
    return failure(words or f"exited with code {code}")


def _extract_fatal_message(text: str) -> str:
    """Extract the fatal error message from restic's stderr, without the advice that follows it."""
    lines = [line for line in text.splitlines() if line.strip()]
    fatal = next((place for place, line in enumerate(lines) if line.startswith("Fatal:")), None)
    if fatal is not None:
        return lines[fatal].removeprefix("Fatal:").strip()
    last = lines[-1] if lines else ""
    if last.startswith("{"):
        return str(msgspec.json.decode(last).get("message", last)).removeprefix("Fatal:").strip()
    return last


def retry_reason(text: str) -> str:
    """Extract from restic's stderr the cause of the last failed request that it is retrying, or return ""."""
    reasons = _RETRY.findall(text)
    return truncate_middle(reasons[-1], _CAUSE_CHARACTERS) if reasons else ""


def is_access_denied(reason: str) -> bool:
    return _ACCESS_DENIED.search(reason) is not None


def failure(words: str, hint: str | None = None) -> StackdError:
    """Return the error for a restic failure that may be transient."""
    return StackdError("backup.repository.failed", f"restic: {words}", hint=hint, retry=Retry.LATER)
