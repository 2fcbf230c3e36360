"""The one rule for other programs' versions: stackd works with the previous release, and with nothing older.

Each connection is checked once, so no code asks whether a peer has a feature of the previous release.

    Raft peers                  raft/connected_peers.py, by `OLDEST_LEVEL`
    joining nodes               manager/cluster/join.py
    agents                      manager/dispatcher/outdated_session.py
    daemons, by a client        api/transport/client.py
    clients, by a daemon        api/transport/client_version.py
"""

from __future__ import annotations

import re

from stackd import __version__

PREVIOUS_RELEASE = "2.0"
"""The oldest release that this one works with. Its feature level is `OLDEST_LEVEL`."""

_RELEASE = re.compile(r"(\d{1,9})\.(\d{1,9})")


def is_supported(version: str) -> bool:
    """Return True if this stackd works with a program of that version. A newer program makes its own check."""
    return _release_of(version) >= _release_of(PREVIOUS_RELEASE)


def describe_outdated(subject: str, version: str = "") -> str:
    """Say that `subject` is too old. `version` is "" for a program that doesn't report its own."""
    theirs = f"stackd {version}" if version else f"a stackd before {PREVIOUS_RELEASE}"
    return f"{subject} runs {theirs}, but stackd {__version__} works only with {PREVIOUS_RELEASE} or later"


def upgrade_hint(subject: str) -> str:
    """Return the way to upgrade an outdated daemon, which must not skip the previous release."""
    return f"upgrade {subject} to stackd {PREVIOUS_RELEASE} first, and then to {__version__}"


def _release_of(version: str) -> tuple[int, ...]:
    """Return the major and minor number of a version, or () if it has none."""
    found = _RELEASE.match(version)
    return tuple(map(int, found.groups())) if found else ()
