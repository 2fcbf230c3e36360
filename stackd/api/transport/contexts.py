"""Contexts for remote access to a cluster. A context is a file with the manager addresses, a client certificate and its key.

`stackd user add` creates a context. `--context NAME` loads `$XDG_CONFIG_HOME/stackd/contexts/NAME.json`, and `--context
PATH` loads the given file. The file authenticates its holder as that user, so only its owner may have access to it.

A *user token* is a context encoded as one line, for CI jobs: `STACKD_CONTEXT=STKU-1-...`. It isn't a separate authentication
method: it is valid until its certificate expires or the user is removed.

The context of a user who logs in with OIDC tokens has no certificate and no key (`oidc_login`), and may be public.
"""

from __future__ import annotations

import base64
import json
import os
import stat
import sys
import zlib
from collections.abc import Mapping
from pathlib import Path

import msgspec

from stackd.api.transport.destination import contexts_directory
from stackd.api.transport.mtls import TlsMaterial
from stackd.api.views import API_VERSION
from stackd.base.errors import NotFound, StackdError
from stackd.base.time import Duration, Instant
from stackd.security.authority import BACKDATED_NS, RootCertificate
from stackd.security.identity import read_certificate
from stackd.util.files import write_atomic
from stackd.util.input_files import read_limited
from stackd.util.ssh import is_destination

KIND = "Context"

SSH_DESTINATIONS_MAX = 7
"""Most ssh destinations of a context: one for each manager of a large cluster."""

TOKEN_PREFIX = "STKU-1-"
TOKEN_MAX_BYTES = 64 * 1024
"""Maximum decompressed size, in bytes, of a user token: the one-line form of a user's client certificate and key for remote
access. Certificates and keys take a few KiB.
"""


class Context(msgspec.Struct, frozen=True, kw_only=True):
    """The settings that the CLI needs to reach a cluster remotely as one user, like a kubeconfig. `managers` are `HOST:PORT`
    addresses; the client `certificate`, its `key` and the CA certificates in `roots` are PEM. If the user logs in with OIDC
    tokens, there is no certificate and no key, and `audience` is the one that the tokens must name. `ssh` has the
    destinations through which the managers are reached.
    """

    api_version: str = msgspec.field(name="apiVersion", default=API_VERSION)
    kind: str = KIND
    name: str
    role: str
    managers: tuple[str, ...]
    certificate: str
    key: str
    roots: str
    audience: str = ""
    ssh: tuple[str, ...] = ()

    def __repr__(self) -> str:
        return f"Context(name={self.name!r}, role={self.role!r}, managers={self.managers!r})"

    def material(self, now: Instant) -> TlsMaterial:
        """Return the mTLS credentials of this CLI context. Raises StackdError with "cli.context.expired" or
        "security.certificate.bad".
        """
        certificate = self.certificate.encode()
        if read_certificate(certificate).expired(now):
            hint = "ask a cluster admin to issue a new certificate with `stackd user add`"
            raise StackdError("cli.context.expired", f"the certificate of {self.name} has expired", hint=hint)
        return TlsMaterial(certificate, self.key.encode(), self.roots.encode())


def encode_context(context: Context) -> str:
    """Serialize a CLI context (manager addresses and credentials) as JSON, for a context file."""
    return msgspec.json.format(msgspec.json.encode(context)).decode() + "\n"


def encode_token(context: Context) -> str:
    """Encode a CLI context (manager addresses and credentials) as a one-line token for $STACKD_CONTEXT."""
    return TOKEN_PREFIX + base64.urlsafe_b64encode(zlib.compress(msgspec.json.encode(context), 9)).decode().rstrip("=")


def is_token(name: str) -> bool:
    """Return True if the `--context` value is a token that contains the manager addresses and credentials itself, rather than
    the name or path of a file with them.
    """
    return name.startswith(TOKEN_PREFIX)


def load_context(name: str, environment: Mapping[str, str]) -> Context:
    """Load the manager addresses and client credentials that `--context` selects. `name` is the name of a file in the user's
    config directory, a file path, or a one-line token that encodes them.

    Raises NotFound("cli.context.unknown"), or StackdError with "cli.context.open" (other users can access the file) or
    "cli.context.damaged".
    """
    if is_token(name):
        return _decode_token(name)
    path = context_path(name, environment)
    if "/" not in name and not os.path.lexists(path) and os.path.isfile(name):
        hint = f"write --context ./{name} to use the file in the current directory"
        raise NotFound("cli.context.unknown", f'no context named "{name}": {path} does not exist', hint=hint)
    return read_context(path)


def _decode_token(token: str) -> Context:
    body = token.strip().removeprefix(TOKEN_PREFIX)
    unpack = zlib.decompressobj()
    try:
        content = unpack.decompress(base64.urlsafe_b64decode(body + "=" * (-len(body) % 4)), TOKEN_MAX_BYTES)
        return _validate_context(_decode(content), "the user token")
    except (ValueError, zlib.error, msgspec.DecodeError) as error:
        hint = "use the complete line printed by `stackd user add NAME --role ROLE --token`"
        raise StackdError("cli.context.damaged", "the user token is truncated or corrupt", hint=hint) from error


def read_context(path: Path) -> Context:
    """Read manager addresses and credentials from a CLI context file. Raises the same errors as `load_context`."""
    try:
        with path.open("rb") as file:
            context = _decode(read_limited(file, file.name))
            if context.key:
                _check_mode(path, os.fstat(file.fileno()).st_mode)
    except OSError as error:
        hint = "run `stackd user add NAME --role ROLE --out FILE` to create a context"
        raise NotFound("cli.context.unknown", f"cannot read context file {path}: {error.strerror}", hint=hint) from error
    except msgspec.DecodeError as error:
        raise StackdError("cli.context.damaged", f"{path} is not a valid context: {error}") from error
    return _validate_context(context, str(path))


def parse_context(data: bytes, origin: str) -> Context:
    """Decode the content of a context file, or a user token. Raises StackdError("cli.context.damaged")."""
    if is_token(text := data.decode(json.detect_encoding(data), errors="replace").strip()):
        return _decode_token(text)
    try:
        return _validate_context(_decode(text), origin)
    except msgspec.DecodeError as error:
        raise StackdError("cli.context.damaged", f"{origin} is not a valid context: {error}") from error


def _decode(content: bytes | str) -> Context:
    """Decode a context's JSON. Raises only msgspec.DecodeError."""
    try:
        return msgspec.json.decode(content, type=Context)
    except RecursionError:
        raise msgspec.DecodeError("it is nested too deeply") from None
    except UnicodeError:
        raise msgspec.DecodeError("it is not UTF-8 text") from None


def _validate_context(context: Context, origin: str) -> Context:
    if context.kind != KIND:
        raise StackdError("cli.context.damaged", f'{origin} is not a valid context: its kind is "{context.kind}", not "{KIND}"')
    if not context.managers:
        raise StackdError("cli.context.damaged", f"{origin} is not a valid context: it lists no managers")
    if len(context.ssh) > SSH_DESTINATIONS_MAX or not all(map(is_destination, context.ssh)):
        cause = f'"ssh" must list at most {SSH_DESTINATIONS_MAX} destinations of the form USER@HOST'
        raise StackdError("cli.context.damaged", f"{origin} is not a valid context: {cause}")
    if context.audience and not context.key:
        RootCertificate(context.roots.encode())
    return context


def store_context(path: Path, context: Context) -> None:
    """Replace a CLI context file (manager addresses and credentials) atomically. Raises
    StackdError("cli.context.not_written").
    """
    try:
        write_atomic(path, encode_context(context).encode(), mode=0o600)
    except OSError as error:
        message = f"cannot write {path}: {error.strerror or error}"
        raise StackdError(
            "cli.context.not_written", message, hint="the context file still contains the previous credentials"
        ) from error


def lifetime(certificate: bytes) -> Duration:
    """Return the validity period that a PEM certificate was issued with. Raises StackdError("security.certificate.bad")."""
    presented = read_certificate(certificate)
    return Duration(presented.not_after - presented.not_before - BACKDATED_NS)


def context_path(name: str, environment: Mapping[str, str]) -> Path:
    """Return the path of the file that holds the manager addresses and credentials for `--context NAME`. A name that contains a
    slash is treated as a path.
    """
    return Path(name) if os.path.dirname(name) else contexts_directory(environment) / f"{name}.json"


def _check_mode(path: Path, mode: int) -> None:
    if mode & 0o077 and sys.platform != "win32":  # Windows has access lists, and reports 0666 for every file
        message = f"{path} contains a private key but is accessible by other users (mode {stat.S_IMODE(mode):04o})"
        raise StackdError("cli.context.open", message, hint=f"chmod 600 {path}")
