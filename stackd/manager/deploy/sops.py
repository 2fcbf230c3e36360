"""Decryption of SOPS-encrypted secrets, in the leader's memory and before any other processing.

The plaintext is immediately sealed with the cluster key. It is never written to a repository mirror, a message or the log.
"""

from __future__ import annotations

import hashlib
import posixpath
from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

import msgspec

from stackd.api.rpc.method import Caller
from stackd.api.views import WarningView
from stackd.base.errors import Position, Problem, SpecErrors, StackdError
from stackd.base.ids import BlobDigest
from stackd.engine.state.model.environment_keys import EnvironmentKey
from stackd.engine.state.sources.previews import origin_of_source
from stackd.engine.state.values import FileKey, PrincipalKind, UserRole
from stackd.engine.state.view import View
from stackd.manager.core.interfaces import BlobSealer
from stackd.manager.deploy.variable_values import OpenedFiles, VariableValues
from stackd.security.keys import Purpose
from stackd.spec.env.encrypted import VARIABLE_TEMPLATE, split_key
from stackd.spec.load_context import COMPOSE_FORMAT
from stackd.spec.stack import ContainerSpec, SecretSpec, StackSpec

if TYPE_CHECKING:
    from stackd.security.sops.file import EncryptedFile

CACHE_SIZE = 4096
"""Maximum number of cached SOPS secrets, which are kept re-encrypted with the cluster's key. Decrypting a SOPS file takes about
1 ms and would otherwise repeat at every poll of the git repository.
"""


class KeyUser(NamedTuple):
    """The source or user on whose behalf files are decrypted. Only this selects the keys, and never a request's environment."""

    source: str = ""
    user: str = ""
    is_admin: bool = False
    has_cluster_key: bool = True

    @classmethod
    def of(cls, caller: Caller) -> KeyUser:
        return cls(
            user=caller.principal.name if caller.principal.kind is PrincipalKind.CERTIFICATE else "",
            is_admin=caller.role is UserRole.ADMIN,
            has_cluster_key=caller.limit is None or caller.limit.decrypts,
        )

    def keys_in(self, view: View) -> tuple[FileKey, ...]:
        if (origin := origin_of_source(view, self.source)) is not None:
            return next((own.keys for own in environment_keys(view) if own.name == origin.settings.key), ())
        bound = (one for one in environment_keys(view) if self.is_admin or self.source in one.sources or self.user in one.users)
        return (*(key for one in bound for key in one.keys), *(file_keys(view) if self.has_cluster_key else ()))


class SopsDecryptor:
    """Decrypts the SOPS secrets of stacks with the age keys that their source or user may use."""

    def __init__(self, view: Callable[[], View], keeper: BlobSealer) -> None:
        self._view = view
        self._sealer = keeper
        self._cache: OrderedDict[bytes, tuple[BlobDigest, bytes]] = OrderedDict()

    def decrypt(self, stacks: Iterable[StackSpec], who: KeyUser) -> tuple[StackSpec, ...]:
        """Return the stacks with all secrets decrypted. Raises SpecErrors that lists every failure."""
        problems: list[Problem] = []
        opened: OpenedFiles = {}
        found = tuple(self._stack(stack, who, opened, problems) for stack in stacks)
        if problems:
            raise SpecErrors(dict.fromkeys(problems))
        return found

    def variables_of(self, stack: StackSpec, who: KeyUser, opened: OpenedFiles) -> VariableValues:
        return VariableValues(stack.variable_files, partial(self._decrypt_cached, who, single_lines=True), opened)

    def _stack(self, stack: StackSpec, who: KeyUser, opened: OpenedFiles, problems: list[Problem]) -> StackSpec:
        if not stack.variable_files and not any(secret.encrypted for secret in stack.secrets):
            return stack
        variables = self.variables_of(stack, who, opened)
        env_files = {name for service in stack.services for name in env_file_secrets(service.task.container)}
        secrets = []
        try:
            variables.check_not_empty()
        except StackdError as error:
            problems.append(_problem(error, stack.variable_files[0].path))
        for secret in stack.secrets:
            try:
                data = self._content(secret, variables, who, is_env_file=secret.name in env_files)
                secrets.append(msgspec.structs.replace(secret, data=data, encrypted="", from_variables=False))
            except StackdError as error:
                problems.append(_problem(error, split_key(secret.encrypted)[0]))
        return msgspec.structs.replace(stack, secrets=tuple(secrets), variable_files=())

    def _content(self, secret: SecretSpec, variables: VariableValues, who: KeyUser, *, is_env_file: bool) -> bytes:
        if secret.from_variables:
            return variables.fill(secret.data.decode(errors="surrogateescape")).encode(errors="surrogateescape")
        if not secret.encrypted:
            return secret.data
        return self._decrypt_cached(who, secret.data, *split_key(secret.encrypted), single_lines=is_env_file)

    def _decrypt_cached(self, who: KeyUser, encrypted: bytes, path: str, value: str = "", *, single_lines: bool) -> bytes:
        """Return the plaintext of a SOPS-encrypted secret, from the cache if neither the encrypted file nor the usable age
        keys have changed.
        """
        from stackd.security.sops.file import EncryptedFile  # lazy import: few clusters use SOPS
        from stackd.security.sops.secret_value import secret_value

        keys = who.keys_in(self._view())
        key_parts = (path, value, str(single_lines), *(key.recipient for key in keys))
        name = hashlib.sha256("\0".join(key_parts).encode(errors="surrogateescape") + b"\0" + encrypted).digest()
        if name in self._cache:
            self._cache.move_to_end(name)
            digest, sealed = self._cache[name]
            return self._sealer.open_blob(sealed, digest)
        file = EncryptedFile(encrypted, path)
        if (data_key := file.data_key(identities(keys, self._sealer))) is None:
            error = _no_key(self._view(), file, who)
            raise StackdError(error.code, error.message, position=Position(path), hint=error.hint)
        data = secret_value(file, data_key, value, single_lines=single_lines)
        digest = self._sealer.secret_digest(data)
        self._cache[name] = digest, self._sealer.seal_blob(data, digest)
        if len(self._cache) > CACHE_SIZE:
            self._cache.popitem(last=False)
        return data


def _problem(error: StackdError, path: str) -> Problem:
    return Problem(error.code, error.message, error.position or Position(path), error.hint)


def encrypted_env_warnings(stacks: Iterable[StackSpec], decrypted: Iterable[StackSpec]) -> Iterator[WarningView]:
    """Yield the likely mistakes in the encrypted env files of `stacks`, which clients can't check. `decrypted` are the same
    stacks after decryption.
    """
    from stackd.security.sops.env_warnings import env_file_warnings

    for stack, plain in zip(stacks, decrypted, strict=True):
        used = literal_env_files(stack)
        for secret, opened in zip(stack.secrets, plain.secrets, strict=True):
            if secret.encrypted and secret.name in used:
                for one in env_file_warnings(opened.data, secret.encrypted):
                    yield WarningView(message=f"{one.position}: {one.message}", hint=one.hint or "")


def literal_env_files(stack: StackSpec) -> set[str]:
    """Return the names of the secrets that hold encrypted env files with Swarm's syntax."""
    containers = (service.task.container for service in stack.services)
    return {name for container in containers if not _reads_as_compose(container) for name in env_file_secrets(container)}


def _reads_as_compose(container: ContainerSpec) -> bool:
    return any(variable.endswith(f' "{COMPOSE_FORMAT}" }}}}') for variable in container.env)


def env_file_secrets(container: ContainerSpec) -> set[str]:
    """Return the names of the secrets from which a container's environment variables are filled in."""
    targets = {found[1] for variable in container.env if (found := VARIABLE_TEMPLATE.search(variable))}
    return {ref.source for ref in container.secrets if posixpath.basename(ref.target) in targets}


def file_keys(view: View) -> tuple[FileKey, ...]:
    return view.cluster.file_keys if view.cluster is not None else ()


def environment_keys(view: View) -> tuple[EnvironmentKey, ...]:
    return view.cluster.environment_keys if view.cluster is not None else ()


def identities(keys: Iterable[FileKey], keeper: BlobSealer) -> tuple[str, ...]:
    """Return the age private keys, current key first. Raises StackdError("security.seal.broken")."""
    sealer = keeper.sealer(Purpose.FILE_KEY)
    return tuple(reversed([sealer.open(key.sealed, key.recipient.encode()).decode() for key in keys]))


def _no_key(view: View, file: EncryptedFile, who: KeyUser) -> StackdError:
    if (origin := origin_of_source(view, who.source)) is not None:
        key = origin.settings.key
        hint = f"give previews their own file, with `stackd secret encrypt FILE --environment {key}`"
        return StackdError("secret.file.no_key", f"cannot decrypt the file: a preview has only the key {key}", hint=hint)
    withheld = set(file.metadata.recipients) - {key.recipient for key in who.keys_in(view)}
    name = f"source {who.source}" if who.source else f"user {who.user}"
    for one in environment_keys(view):
        if any(key.recipient in withheld for key in one.keys):
            message = f"cannot decrypt a file of the environment {one.name}: {name} is not bound to its key"
            hint = f"use another file, or ask an admin to run `stackd secret bind {one.name} --{name}`"
            return StackdError("secret.file.no_key", message, hint=hint)
    if any(key.recipient in withheld for key in file_keys(view)):
        message = f"cannot decrypt a file that is encrypted for the whole cluster: {name} lacks --decrypt"
        return StackdError("secret.file.no_key", message, hint="run `stackd secret encrypt FILE --environment NAME`")
    has_keys = bool(file_keys(view) or environment_keys(view))
    names = ", ".join(file.metadata.recipients[:3])
    reason = "the cluster has a different key" if has_keys else "the cluster has no decryption key yet"
    hint = (
        ("run `stackd secret keygen --show` to print the cluster's key, or `stackd secret keygen --import FILE` to add yours")
        if has_keys
        else "run `stackd secret keygen` to create a key, or add `--import FILE` to import yours"
    )
    return StackdError("secret.file.no_key", f"cannot decrypt a file that is encrypted for {names}: {reason}", hint=hint)
