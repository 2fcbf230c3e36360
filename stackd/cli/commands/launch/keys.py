"""Encrypts a launch's files for the cluster and for the recovery key, also those that another cluster has used."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

from stackd.api.control.file_keys import ADD_FILE_KEY, AddFileKeyRequest
from stackd.api.transport.destination import selection_file
from stackd.base.errors import Refused
from stackd.cli.commands.launch.draft import Draft
from stackd.cli.commands.launch.release import Release
from stackd.cli.commands.launch.session import Session
from stackd.cli.commands.launch.values import encrypt_variables
from stackd.cli.commands.objects.recovery_key import read_recovery_key, store_recovery_key
from stackd.cli.commands.objects.sops_files import encryption_policy, sops_timestamp
from stackd.engine.state.model.cluster_file import RECOVERY
from stackd.launch.readable_values import readable_in
from stackd.security import age
from stackd.security.sops.file import EncryptedFile

_SUFFIX = "-recovery.txt"


class Keys:
    """The keys of one launch. `foreign` has the files that the cluster can't read. Raises Refused if no key opens them."""

    def __init__(self, session: Session, release: Release) -> None:
        self._session = session
        self._kept = release.encrypted
        self.foreign = self._foreign_files(release.encrypted)
        folder = selection_file(session.invocation.environment).parent
        given = session.options.recovery_key
        self.path = Path(given) if given else folder / f"{release.name}{_SUFFIX}"
        if self.path.resolve().is_relative_to(session.checkout.top.resolve()):
            message = f"cannot keep the recovery key in {self.path}: it is inside the repository"
            raise Refused("launch.key", message, hint="pass --recovery-key with a path outside it")
        self._stored = [self.path] if given else sorted(folder.glob(f"*{_SUFFIX}"))
        self._data_keys = {path: self._open(path, file) for path, file in self.foreign.items()}

    def create(self) -> None:
        """Give the cluster the keys that it lacks. Neither its recovery key nor an existing file is replaced."""
        target = self._session.target
        with self._session.invocation.daemon() as daemon:
            daemon.call(ADD_FILE_KEY, AddFileKeyRequest(only_first=True))
            if not target.facts.keys.get(RECOVERY):
                self.path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
                store_recovery_key(daemon, str(self.path), replaces=False)
        target.refresh()

    def encrypt(self, draft: Draft) -> dict[str, bytes]:
        """Return the draft's secrets and the foreign files, encrypted. The former cluster can still read the latter.

        Raises Refused if a file has more readable text than the user has seen.
        """
        session = self._session
        own = [key.recipient for owner in ("", RECOVERY) for key in session.target.facts.keys[owner][:1]]
        encrypted = {}
        for path, data in draft.secrets.items():
            policy = encryption_policy(session.invocation, session.checkout.top / path)
            encrypted[path] = encrypt_variables(
                session.invocation, path, data, draft.readable[path], (*policy.recipients, *own)
            )
        for path, file in self.foreign.items():
            recipients = tuple(dict.fromkeys((*file.metadata.recipients, *own)))
            now = sops_timestamp(session.invocation)
            encrypted[path] = file.reencrypt_for(self._data_keys[path], recipients, now, file.metadata.rules)
        _check_as_reviewed(encrypted, self._kept | draft.sealed)
        return encrypted

    def advice(self, release: Release) -> str:
        """Say which key opens the release's files if the server is lost, or how to get one."""
        recovery = {key.recipient for key in self._session.target.facts.keys.get(RECOVERY, ())[:1]}
        for path, data in release.encrypted.items():
            if path not in self.foreign and recovery.isdisjoint(EncryptedFile(data, path).metadata.recipients):
                first = "" if recovery else "`stackd secret keygen --recovery FILE` and "
                return f"No recovery key opens {path}. Run {first}`stackd secret encrypt {path}`, and commit it."
        paths = filter(Path.is_file, (self.path, *self._stored))
        found = (str(path) for path in paths if age.recipient_of(read_recovery_key(str(path))) in recovery)
        key = next(found, "the cluster's recovery key")
        return f"Keep a safe copy of {key}: it opens the variables if the server is lost."

    def _foreign_files(self, contents: Mapping[str, bytes]) -> dict[str, EncryptedFile]:
        target = self._session.target
        if self._session.is_deployed or not (target.is_connected or target.server):
            return {}
        held = {key.recipient for owner, keys in target.facts.keys.items() if owner != RECOVERY for key in keys}
        files = {path: EncryptedFile(data, path) for path, data in contents.items()}
        return {path: file for path, file in files.items() if held.isdisjoint(file.metadata.recipients)}

    def _open(self, path: str, file: EncryptedFile) -> bytes:
        for stored in filter(Path.is_file, self._stored):
            if key := file.data_key((read_recovery_key(str(stored)),)):
                self.path = stored
                return key
        message = f"cannot use {path}: it is encrypted for another cluster, and no recovery key on this computer opens it"
        raise Refused("launch.key", message, hint="pass that cluster's key with `--recovery-key FILE`")


def _check_as_reviewed(files: Mapping[str, bytes], reviewed: Mapping[str, bytes]) -> None:
    """Raise Refused if a file that is about to be written shows more than its `reviewed` version."""
    for path, data in files.items():
        added = set(readable_in(path, data)).difference(readable_in(path, reviewed[path]))
        if names := ", ".join(sorted({item.name for item in added})):
            message = f"cannot commit {path}: it would leave {names} readable, which you haven't accepted"
            raise Refused("launch.unsettled", message, hint="encrypt it with `stackd secret encrypt`, and launch again")
