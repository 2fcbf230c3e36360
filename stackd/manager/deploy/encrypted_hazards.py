"""Finds the hazards that a change brings in encrypted files, which only the leader can read. No message quotes their text."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from stackd.engine.state.releases.history import current_manifest
from stackd.engine.state.view import View
from stackd.manager.core.interfaces import BlobSealer
from stackd.manager.deploy.sops import KeyUser, SopsDecryptor, literal_env_files
from stackd.manager.deploy.variable_values import OpenedFiles, VariableValues
from stackd.spec.env.env_file import ambiguous_lines
from stackd.spec.env.interpolate import UNSET
from stackd.spec.hazards import Hazard
from stackd.spec.stack import SecretSpec, StackSpec


def encrypted_hazards(
    view: View,
    sealer: BlobSealer,
    stacks: Iterable[tuple[StackSpec, StackSpec]],
    decryptor: SopsDecryptor,
    who: KeyUser,
) -> dict[str, list[Hazard]]:
    """Return the new hazards of stacks, each of which is given as written and as decrypted."""
    hazards: dict[str, list[Hazard]] = {}
    opened: OpenedFiles = {}
    for written, decrypted in stacks:
        if not any(secret.encrypted for secret in written.secrets):
            continue
        release = current_manifest(view, written.name)
        deployed = {secret.name: secret.digest for secret in release.secrets} if release is not None else {}
        env_files = literal_env_files(written) if written.has_undecided_syntax else set()
        variables = decryptor.variables_of(written, who, opened)
        found = hazards[written.name] = []
        for secret, plain in zip(written.secrets, decrypted.secrets, strict=True):
            digest = deployed.get(secret.name)
            if not secret.encrypted or digest == sealer.secret_digest(plain.data):
                continue
            if secret.from_variables:
                found += _incomplete_values(secret, variables)
            elif secret.name in env_files:
                blob = view.blobs.get(digest) if digest else None
                before = sealer.open_blob(blob.data, blob.digest) if blob is not None else b""
                found += _new_ambiguous_lines(secret.encrypted, before, plain.data)
    return hazards


def _incomplete_values(secret: SecretSpec, variables: VariableValues) -> Iterator[Hazard]:
    """Yield a hazard for each value that an unset variable has cut short, as in `PASSWORD=Xk3$mQ9`."""
    for path, name in variables.incomplete_in(secret.data.decode(errors="surrogateescape")):
        yield Hazard(
            code=UNSET,
            subject=name,
            message=f"{path}: a $ in the value of {name} starts a variable that is not set",
            choices=("put the value in single quotes with `stackd secret edit`", "set that variable"),
        )


def _new_ambiguous_lines(path: str, before: bytes, after: bytes) -> Iterator[Hazard]:
    deployed = ambiguous_lines(before.decode(errors="replace"), path)
    for line, hazard in ambiguous_lines(after.decode(errors="replace"), path).items():
        if line not in deployed:
            yield hazard
