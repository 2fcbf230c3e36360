"""Checks destinations for the user's `ssh`, and reads its settings for them."""

from __future__ import annotations

import re
import subprocess
from collections.abc import Mapping

DEFAULT_PORT = "22"

_SETTINGS_SECONDS = 20
_USER = r"(\w[\w.@+-]{0,99}@)?"
_NAME = r"\w[\w.+-]{0,252}"
_IPV6 = r"[0-9a-fA-F]{0,4}:[0-9a-fA-F]{0,4}:[0-9a-fA-F:.]{0,39}"


def is_host(text: str) -> bool:
    """Return True for a host name or an IP address in which neither ssh nor a shell finds any syntax."""
    return re.fullmatch(f"{_NAME}|{_IPV6}", text, re.ASCII) is not None


def is_destination(text: str) -> bool:
    """Return True for `[USER@]HOST` and `ssh://[USER@]HOST[:PORT]`.

    `--` alone doesn't make foreign text safe, because ssh passes the user and the host to the shell of a ProxyCommand.
    """
    plain = f"{_USER}({_NAME}|{_IPV6})"
    url = rf"ssh://{_USER}({_NAME}|\[{_IPV6}\])(:\d{{1,5}})?"
    return re.fullmatch(f"{plain}|{url}", text, re.ASCII) is not None


def read_settings(destination: str) -> dict[str, str]:
    """Return ssh's settings for a destination by their lower-case names, or none if ssh fails. It connects to nothing."""
    command = ["ssh", "-G", "--", destination]
    try:
        done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, check=True, timeout=_SETTINGS_SECONDS)
    except OSError, subprocess.SubprocessError:
        return {}
    return dict(line.partition(" ")[::2] for line in done.stdout.decode(errors="replace").splitlines())


def has_jump_host(settings: Mapping[str, str]) -> bool:
    return "proxyjump" in settings or "proxycommand" in settings


def without_alias(destination: str) -> str:
    """Return a destination that names the same account and host on a computer without this user's settings."""
    settings = read_settings(destination)
    if not settings:
        return destination
    host = settings["hostname"]
    resolved = f"{settings['user']}@{host}"
    if settings["port"] != DEFAULT_PORT:
        resolved = f"ssh://{settings['user']}@{bracketed(host)}:{settings['port']}"
    return resolved if is_destination(resolved) else destination


def bracketed(host: str) -> str:
    """Write a host so that a colon may follow it."""
    return f"[{host}]" if ":" in host else host
