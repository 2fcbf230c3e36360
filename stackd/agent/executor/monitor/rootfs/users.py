"""User and group lookup in the task's /etc/passwd and /etc/group. libc is avoided because it would query the host's NSS."""

from __future__ import annotations


class TaskUser:
    """The UID, GID, supplementary groups and home directory of a task's user."""

    def __init__(self, uid: int, gid: int, groups: list[int], home: str) -> None:
        self.uid = uid
        self.gid = gid
        self.groups = groups
        self.home = home


def resolve(user: str, added_groups: tuple[str, ...] = ()) -> TaskUser:
    """Resolve `user`, `uid`, `user:group` or `uid:gid`; "" means root. Raises LookupError, with Docker's message, for an
    unknown name. As in Docker, the supplementary groups include the primary one.
    """
    name, _, group = user.partition(":")
    name = name or "0"
    entry = _find("/etc/passwd", name)
    if entry is None and not name.isdigit():
        raise LookupError(f"unable to find user {name}: no matching entries in passwd file")
    uid = int(entry[2]) if entry else int(name)
    home = entry[5] if entry and len(entry) > 5 and entry[5] else "/"
    gid = group_id(group) if group else int(entry[3]) if entry else 0
    memberships = [int(row[2]) for row in _rows("/etc/group") if entry[0] in row[3].split(",")] if entry and not group else []
    return TaskUser(uid, gid, list(dict.fromkeys([gid, *memberships, *map(group_id, added_groups)])), home)


def user_id(name: str) -> int:
    """Return the UID for a user name or numeric ID."""
    return int(name) if name.isdigit() else resolve(name).uid


def group_id(name: str) -> int:
    """Return the GID for a group name or numeric ID. Raises LookupError for an unknown name."""
    if name.isdigit():
        return int(name)
    entry = _find("/etc/group", name)
    if entry is None:
        raise LookupError(f"unable to find group {name}: no matching entries in group file")
    return int(entry[2])


def _find(path: str, name: str) -> list[str] | None:
    for row in _rows(path):
        if name in (row[0], row[2]):
            return row
    return None


def _rows(path: str) -> list[list[str]]:
    """Return the valid rows of a passwd or group file, or an empty list if it cannot be read."""
    try:
        with open(path, encoding="utf-8", errors="replace") as lines:
            rows = [line.rstrip("\n").split(":") for line in lines]
    except OSError:
        return []
    return [row for row in rows if len(row) >= 4 and row[2].isdigit()]
