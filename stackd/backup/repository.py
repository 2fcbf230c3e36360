"""Location and credentials of a backup repository. Managers send them to nodes, which keep them only in memory."""

from __future__ import annotations

import re
from typing import NamedTuple

from stackd.base.errors import StackdError
from stackd.base.records import Pairs, Record

PASSWORD = "RESTIC_PASSWORD"
KEY_ID, KEY, REGION = "AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_DEFAULT_REGION"
VARIABLES = frozenset({KEY_ID, KEY, REGION, "AWS_SESSION_TOKEN"})
"""Environment variables that a user may set for a backup repository on S3, under the names that restic and other tools read."""

MAX_BYTES = 64 * 1024
"""Maximum size of each credential (password, SSH key, known hosts, CA certificate), in bytes."""

_SSH_DESTINATION = r"(?:\w[\w.-]*@)?\w[\w.-]*"
_SFTP = re.compile(rf"sftp:(?://(?P<who>{_SSH_DESTINATION})(?::(?P<port>\d{{1,5}}))?/\S+|(?P<short>{_SSH_DESTINATION}):\S+)")
_S3 = re.compile(r"s3:(?:https?://)?[\w.-]+(?::\d{1,5})?/[\w./-]+")
_LOCATION_EXAMPLES = "a directory (/mnt/nas/backups), sftp:ann@host:/backups or s3:https://host/bucket"


class Repository(Record):
    """A restic repository and its credentials, which `repr` omits.

    `variables` and `authority` (a PEM CA certificate) apply to S3. `ssh_key` and `known_hosts` apply to SFTP; if they are
    empty, the node's own are used.
    """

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
        """Return labels, such as "password" or "ssh key", for the kinds of credentials that this backup repository has, without
        their values.
        """
        named = {"password": self.password, "S3 key": self.variables, "ssh key": self.ssh_key, "CA certificate": self.authority}
        return tuple(name for name, value in named.items() if value)

    @property
    def is_directory(self) -> bool:
        """Return True if the repository is a local directory on each node."""
        return self.location.startswith("/")


class SftpDestination(NamedTuple):
    """SSH destination of an SFTP repository. An empty `port` means the default port."""

    destination: str
    port: str


def parse_sftp_location(location: str) -> SftpDestination | None:
    """Return the SSH destination of a repository location, or None if the location is not SFTP."""
    match = _SFTP.fullmatch(location)
    return SftpDestination(match["who"] or match["short"], match["port"] or "") if match else None


def is_location(text: str) -> bool:
    """Return True for a directory, or an address for SFTP or S3."""
    return bool(_SFTP.fullmatch(text) or _S3.fullmatch(text)) or (text.startswith("/") and text.isprintable())


def check_repository(repository: Repository) -> None:
    """Check that a backup repository has a valid directory, SFTP or S3 location and the credentials that this kind of location
    needs. Raises StackdError `backup.target.*`.
    """
    location = repository.location
    is_sftp, is_s3 = parse_sftp_location(location) is not None, bool(_S3.fullmatch(location))
    if not is_location(location):
        raise StackdError(
            "backup.target.location", f'invalid backup location "{location}"', hint=f"specify {_LOCATION_EXAMPLES}"
        )
    if not repository.password or not repository.password.isprintable():
        raise _invalid_credentials(
            "the password must be a single non-empty line", "choose a password, and keep a copy outside the cluster"
        )
    variables = dict(repository.variables)
    if unknown := sorted(variables.keys() - VARIABLES):
        raise _invalid_credentials(f"unsupported variable {unknown[0]}", f"use only {PASSWORD}, {', '.join(sorted(VARIABLES))}")
    if is_s3 and not (variables.get(KEY_ID) and variables.get(KEY)):
        raise _invalid_credentials("S3 needs an access key", f"set {KEY_ID} and {KEY}")
    if not is_s3 and (variables or repository.authority):
        raise _invalid_credentials(
            "S3 keys and CA certificates apply only to S3 locations", "omit the S3 key and the CA certificate"
        )
    if bool(repository.ssh_key) != bool(repository.known_hosts) or (repository.ssh_key and not is_sftp):
        raise _invalid_credentials(
            "an ssh key requires an sftp location and the server's host key",
            "run `ssh-keyscan -p PORT HOST > FILE` to get the host key",
        )
    sizes = [len(part) for part in (repository.password, repository.ssh_key, repository.known_hosts, repository.authority)]
    if max(sizes) > MAX_BYTES or not all(value.isprintable() for value in variables.values()):
        raise _invalid_credentials(
            f"a credential exceeds {MAX_BYTES >> 10} KiB, or an S3 key has more than one line",
            "specify a file that contains only the credential",
        )


def _invalid_credentials(message: str, hint: str) -> StackdError:
    return StackdError("backup.target.bad", f"invalid repository credentials: {message}", hint=hint)
