"""Where backups are kept, and what opens it: as people say it, and as managers hand it to nodes, which have it in memory
alone."""

from __future__ import annotations

import re
from typing import NamedTuple

from stackd.base.errors import StackdError
from stackd.base.records import Pairs, Record

PASSWORD = "RESTIC_PASSWORD"
KEY_ID, KEY, REGION = "AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_DEFAULT_REGION"
VARIABLES = frozenset({KEY_ID, KEY, REGION, "AWS_SESSION_TOKEN"})
"""Of S3, by the names that restic and others read."""

MAX_BYTES = 64 * 1024
"""Of each part."""

_WHO = r"(?:\w[\w.-]*@)?\w[\w.-]*"
_SFTP = re.compile(rf"sftp:(?://(?P<who>{_WHO})(?::(?P<port>\d{{1,5}}))?/\S+|(?P<short>{_WHO}):\S+)")
_S3 = re.compile(r"s3:(?:https?://)?[\w.-]+(?::\d{1,5})?/[\w./-]+")
_KINDS = "a directory (/mnt/nas/backups), sftp:ann@host:/backups or s3:https://host/bucket"


class Repository(Record):
    """A repository of restic. `variables` and `authority` (a root certificate, PEM) are for S3; the key and the server's host
    keys for sftp, where "" are those of the node. Its repr shows nothing."""

    location: str
    password: str = ""
    variables: Pairs = ()
    ssh_key: str = ""
    known_hosts: str = ""
    authority: str = ""

    def __repr__(self) -> str:
        return f"Repository({self.location})"

    @property
    def parts(self) -> tuple[str, ...]:
        """What opens it, in words for people."""
        named = {"password": self.password, "S3 key": self.variables, "ssh key": self.ssh_key, "CA certificate": self.authority}
        return tuple(name for name, value in named.items() if value)

    @property
    def is_directory(self) -> bool:
        """Whether each node looks for it on its own disks."""
        return self.location.startswith("/")


class SftpPlace(NamedTuple):
    """Whom ssh connects to. `port` "" is the usual one."""

    who: str
    port: str


def sftp_place(location: str) -> SftpPlace | None:
    """None for what is reached otherwise."""
    found = _SFTP.fullmatch(location)
    return SftpPlace(found["who"] or found["short"], found["port"] or "") if found else None


def check_repository(repository: Repository) -> None:
    """Raise StackdError `backup.target.*` for what can't be a repository."""
    location = repository.location
    is_sftp, is_s3 = sftp_place(location) is not None, bool(_S3.fullmatch(location))
    if not (is_sftp or is_s3 or (repository.is_directory and location.isprintable())):
        raise StackdError("backup.target.location", f'backups can\'t be kept at "{location}"', hint=f"name {_KINDS}")
    if not repository.password or not repository.password.isprintable():
        raise _bad("the password has to be one line", "choose one, and keep a copy of it outside of the cluster")
    given = dict(repository.variables)
    if unknown := sorted(given.keys() - VARIABLES):
        raise _bad(f"{unknown[0]} says nothing here", f"known are {PASSWORD}, {', '.join(sorted(VARIABLES))}")
    if is_s3 and not (given.get(KEY_ID) and given.get(KEY)):
        raise _bad("S3 needs an access key", f"give {KEY_ID} and {KEY}")
    if not is_s3 and (given or repository.authority):
        raise _bad("keys and certificates of S3 open nothing there", "leave them out")
    if bool(repository.ssh_key) != bool(repository.known_hosts) or (repository.ssh_key and not is_sftp):
        raise _bad("an ssh key is for sftp, and needs the server's host key beside it", "`ssh-keyscan HOST > FILE` gets that")
    sizes = [len(part) for part in (repository.password, repository.ssh_key, repository.known_hosts, repository.authority)]
    if max(sizes) > MAX_BYTES or not all(value.isprintable() for value in given.values()):
        raise _bad(
            f"a part has more than {MAX_BYTES >> 10} KiB, or a key more than one line", "name the file that holds just it"
        )


def _bad(message: str, hint: str) -> StackdError:
    return StackdError("backup.target.bad", f"this opens no repository: {message}", hint=hint)
