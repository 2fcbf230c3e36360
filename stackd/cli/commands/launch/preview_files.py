"""Commits the files that the previews of a launched application need. A file that exists is never replaced."""

from __future__ import annotations

import posixpath
import secrets
from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

import click

from stackd.api.control.previews import PreviewsView
from stackd.api.views import SourceView
from stackd.base.errors import Refused, SpecErrors
from stackd.cli.commands.launch.checkout import Checkout, open_repository
from stackd.cli.commands.launch.values import checked_text, encrypt_variables, given_files, print_problems
from stackd.cli.commands.objects.sops_files import run_editor
from stackd.cli.core.invocation import Invocation
from stackd.cli.local_repository import git_lines, repositories_of, repository_root
from stackd.gitops.git.remote import repository_of
from stackd.gitops.layout.file_lists import declared_stacks
from stackd.gitops.settings.file import SETTINGS_FILE
from stackd.launch import env_files, files, previews
from stackd.launch.application import Application, load_application
from stackd.launch.findings import Edit
from stackd.launch.overlay import launched_names
from stackd.launch.repository import joined
from stackd.launch.yaml_edits import with_lines, with_value
from stackd.security.sops.file import EncryptedFile
from stackd.spec.env.encrypted_variables import ENCRYPTED_SUFFIX, names_in
from stackd.spec.load_context import FileText
from stackd.spec.named_environment import NamedEnvironment

_PASSWORD_BYTES = 32


@dataclass(slots=True)
class PreviewFiles:
    """The commit for one source. `variables` has the plain text of each env file, and the names that stay readable."""

    source: SourceView
    settings: PreviewsView
    is_launched: bool = False
    texts: dict[str, str] = field(default_factory=dict)
    variables: dict[str, tuple[str, list[str]]] = field(default_factory=dict, repr=False)
    originals: dict[str, tuple[Application, str]] = field(default_factory=dict, repr=False)
    """The application and the env file for which each of the `variables` stands."""
    notes: list[str] = field(default_factory=list)

    @property
    def paths(self) -> list[str]:
        return [*self.variables, *self.texts]

    def draft(self, given: tuple[str, ...]) -> None:
        """Prepare the missing files in memory. `given` has the values of `--env-file`. Raises StackdError.

        The commit stays open until the command ends, because `edit` reads its files.
        """
        top = repository_root(Path.cwd())
        if top is None or self.source.path or repository_of(self.source.location) not in repositories_of(top):
            return  # `launch` hasn't made the source from this checkout
        repository = click.get_current_context().with_resource(open_repository(top, "HEAD"))
        present = repository.settings
        for file in declared_stacks(present, repository.has_file):
            if file.name in launched_names(present):
                self.is_launched = True
                self._draft_stack(load_application(repository, file, self.source.environment, {}), given)
        if self.is_launched and present.environments and self.settings.environment not in present.environments:
            edit = Edit(("environments", self.settings.environment), {}, "the previews of pull requests")
            self.texts[SETTINGS_FILE] = with_value(repository.text(SETTINGS_FILE), SETTINGS_FILE, edit)
        if self.paths and (changed := git_lines(top, "status", "--porcelain", "--ignored", "--", *self.paths)):
            message = f"cannot prepare the previews: {changed[0].split(maxsplit=1)[1]} has changes that aren't committed"
            raise Refused("launch.git", message, hint="commit them, and run the command again")

    def _draft_stack(self, application: Application, given: tuple[str, ...]) -> None:
        repository = application.repository
        hosts = previews.preview_hosts(application, self.settings.hosts)
        overlay = NamedEnvironment(self.settings.environment).overlay_of(files.overlay_path(application.file), ".yaml")
        added = self._draft_variables(application, hosts, given)
        if not repository.has_file(overlay):
            added.append(overlay)
            self.texts[overlay] = previews.overlay_text(application, hosts)
            for host in (host for host, name in hosts.items() if not name):
                self.notes.append(f"Previews have no name for {host}. It needs another --domain, and a route in {overlay}.")
        if not added:
            return
        for path, lines in files.docker_ignore_lines(application, added).items():
            self.texts[path] = with_lines(self.texts.get(path) or repository.text(path), lines)

    def _draft_variables(self, application: Application, hosts: Mapping[str, str], given: tuple[str, ...]) -> list[str]:
        repository = application.repository
        folder = application.file.folder
        overrides = application.loaded.env_overrides
        proposals = previews.VariableProposals(application, hosts, partial(secrets.token_hex, _PASSWORD_BYTES))
        texts = given_files(application, given, list(overrides))
        added = []
        for original, version in overrides.items():
            path = joined(folder, env_files.own_version(original, self.settings.environment) + ENCRYPTED_SUFFIX)
            production = repository.read(joined(folder, version + ENCRYPTED_SUFFIX))
            if production is None or repository.has_file(path) or path in added:
                continue
            lines = "".join(f"{name}={text}\n" for name, text in EncryptedFile(production, version).readable_values())
            readable = env_files.values_in(lines.encode())
            text = texts.get(original) or proposals.text(original, sorted(names_in(production)), readable)
            self.variables[path] = text, sorted(readable)
            self.originals[path] = application, original
            self.notes += previews.laptop_notes(path, text)
            added.append(path)
            if readable:
                self.notes.append(f"{path} leaves {', '.join(sorted(readable))} readable, as production's file does.")
        if proposals.unknown:
            self.notes.append(f"No example has a value for {', '.join(proposals.unknown)}. `stackd secret edit FILE` sets it.")
        return added

    def edit(self, invocation: Invocation) -> None:
        for path, (text, readable) in self.variables.items():
            name = posixpath.basename(path).removesuffix(ENCRYPTED_SUFFIX)
            data = text.encode()
            others = {self.originals[other][1]: text.encode() for other, (text, _) in self.variables.items()}
            while click.confirm(f"Edit the proposed variables ({name})?", default=True):
                data = run_editor(data, name, invocation.environment)
                try:
                    self.variables[path] = checked_text(*self.originals[path], FileText(data, name), others), readable
                    break
                except SpecErrors as error:
                    print_problems(error.problems)

    def commit(self, invocation: Invocation, recipients: list[str]) -> None:
        contents = {path: text.encode() for path, text in self.texts.items()}
        for path, (text, readable) in self.variables.items():
            data = env_files.with_any_variable(text).encode()
            contents[path] = encrypt_variables(invocation, path, data, readable, recipients)
        Checkout(Path.cwd()).commit(contents, "Add the files for previews of pull requests")
