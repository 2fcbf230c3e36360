"""Warns of a change to the initial password of a database with data, which won't follow it. No I/O, and no value is shown."""

from __future__ import annotations

import posixpath
from collections.abc import Iterable, Iterator, Mapping

from stackd.api.views import WarningView
from stackd.engine.slots.slots import spec_of
from stackd.engine.state.model import Blob
from stackd.engine.state.model.manifest import StackManifest
from stackd.engine.state.view import View
from stackd.engine.state.volumes.slot_volumes import kept_copies
from stackd.engine.update.versions import has_worked
from stackd.manager.core.interfaces import BlobSealer
from stackd.manager.deploy.staging import PreparedStacks
from stackd.spec.diagnostics.problems import Problems
from stackd.spec.env import dotenv
from stackd.spec.env.encrypted import VARIABLE_TEMPLATE
from stackd.spec.env.placeholders import fill
from stackd.spec.load_context import FileText
from stackd.spec.stack import ContainerSpec, FileRef
from stackd.spec.volumes.initial_passwords import InitialPassword, database_mounts, initial_passwords


def kept_password_warnings(
    view: View, stacks: Iterable[StackManifest], change: PreparedStacks, sealer: BlobSealer
) -> Iterator[WarningView]:
    """Yield a warning for each initial password that `stacks` give another value. `change` has their contents."""
    specs = {row.digest: row for row in change.specs}
    values = _Values(view, {blob.digest: blob for blob in change.blobs}, sealer)
    for stack in stacks:
        for defined in stack.services:
            service = view.service_named(view.full_service_name(stack.name, defined.name))
            new = specs.get(defined.spec) or view.specs.get(defined.spec)
            if service is None or new is None or defined.spec == service.submitted.spec or service.iteration:
                continue
            old = spec_of(view, service.submitted.spec)
            before = {password.name: password for password in initial_passwords(old.container)}
            if not before or not (database_mounts(old.container) or any(kept_copies(view, service, old))):
                continue
            if service.previous is None and not has_worked(view, service):
                continue  # it has yet to create its data
            for password in initial_passwords(new.spec.container):
                if password.name not in before:
                    continue
                compared = {values.of(before[password.name], old.container), values.of(password, new.spec.container)}
                if len(compared) == 2 and None not in compared:
                    yield WarningView(message=password.describe_change(service.name), hint=password.remedy)


class _Values:
    """Reads passwords, so that one which only moves into an encrypted file or a secret counts as unchanged."""

    def __init__(self, view: View, new_blobs: Mapping[str, Blob], sealer: BlobSealer) -> None:
        self._view = view
        self._new_blobs = new_blobs
        self._sealer = sealer

    def of(self, password: InitialPassword, container: ContainerSpec) -> str | None:
        """Return a password's value, or None if the cluster doesn't know it."""
        if password.variable != password.name:
            text = self._text(password.file_in(container))
            return None if text is None else text.rstrip("\n")
        if template := VARIABLE_TEMPLATE.search(password.written):
            text = self._text(next((ref for ref in container.secrets if posixpath.basename(ref.target) == template[1]), None))
            if text is None:
                return None
            return dotenv.parse(FileText(text.encode(), ""), {}, Problems(), as_compose=True).get(password.variable)
        secrets = {ref.variable: ref for ref in container.secrets if ref.variable}
        return fill(password.written, lambda found: self._text(secrets.get(found[0])))

    def _text(self, ref: FileRef | None) -> str | None:
        if ref is None:
            return None
        blob = self._new_blobs.get(ref.digest) or self._view.blobs.get(ref.digest)
        return None if blob is None else self._sealer.open_blob(blob.data, blob.digest).decode(errors="replace")
