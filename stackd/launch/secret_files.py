"""Takes the `secrets` that a laptop has in plain files from production's encrypted variables."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass

from stackd.launch.application import Application
from stackd.launch.findings import Edit, Findings, Tag
from stackd.launch.repository import joined
from stackd.spec.document import FileObjectDocument
from stackd.spec.env.encrypted import is_encrypted, split_key


@dataclass(frozen=True, slots=True)
class SecretFile:
    """The secret `key`, whose file git lacks or has in clear text. `variable` takes its place."""

    key: str
    path: str
    variable: str
    committed: str | None


def secret_variables(application: Application) -> set[str]:
    """Return the variables that secrets name as their `environment`."""
    return {secret.environment for secret in _active_secrets(application).values() if secret.environment}


def secret_files(application: Application) -> list[SecretFile]:
    repository = application.repository
    found: list[SecretFile] = []
    for key, secret in sorted(_active_secrets(application).items()):
        if not secret.file or secret.external or secret.driver:
            continue
        path = joined(application.file.folder, secret.file)
        data = repository.read(path)
        if is_encrypted(data or repository.read(split_key(path)[0]) or b""):
            continue
        variable = "SECRET_FILE_" + re.sub(r"[^A-Z0-9]", "_", key.upper())
        while any(other.variable == variable for other in found):
            variable += "_"
        found.append(SecretFile(key, path, variable, None if data is None else repository.text(path)))
    return found


def settle_secrets(application: Application, findings: Findings) -> None:
    """Propose each variable that has a value, and point out the secrets that are missing or committed."""
    values = application.loaded.environment.own
    for secret in secret_files(application):
        key = f"secret:{secret.key}"
        value = values.get(secret.variable, "")
        if any(secret.variable in finding.replaced for finding in findings.items):
            continue
        if value and value.strip() != (secret.committed or "").strip():
            edits = variable_edits(secret)
            findings.propose(key, f"take the secret {secret.key} from {secret.variable}, and not from {secret.path}", *edits)
        elif secret.committed is None:
            text = (
                f"git doesn't have {secret.path}, the file of the secret {secret.key}. Give production's content as "
                f"{secret.variable} in its variables. Encrypt a binary file with `stackd secret encrypt`, and commit it."
            )
            findings.obstruct(key, text, remedy=f"add {secret.variable} to production's variables")
        elif secret.committed.strip():
            remedy = f"give another as {secret.variable} in production's variables (--env-file)"
            if application.is_deployed:
                remedy = "change it, and encrypt the file with `stackd secret encrypt`"
            findings.note(f"passwords:{secret.path}", f"the secret {secret.key} is committed in {secret.path}; {remedy}")


def variable_edits(secret: SecretFile) -> list[Edit]:
    """Return the edits that take a secret from its variable."""
    return [
        Edit(("secrets", secret.key, "file"), Tag.RESET, "that is the laptop's"),
        Edit(("secrets", secret.key, "environment"), secret.variable, "from the encrypted variables"),
    ]


def _active_secrets(application: Application) -> Mapping[str, FileObjectDocument]:
    document = application.loaded.document
    return {key: secret for key, secret in document.secrets.items() if ("secrets", key) not in document.inactive_files}
