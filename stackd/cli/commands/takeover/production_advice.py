"""The findings of `stackd launch`, and the hazards that a cluster may find, as `stackd import repo` prints them."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path

from stackd.base.errors import StackdError
from stackd.cli.checkout import untracked_paths
from stackd.cli.commands.takeover.variable_steps import env_files_to_commit
from stackd.gitops.layout.discovery import StackFile
from stackd.gitops.onboarding.stack_needs import StackNeeds
from stackd.gitops.trees.git_tree import GitTree
from stackd.launch.advice import advice_for
from stackd.launch.production import with_values
from stackd.launch.repository import Repository
from stackd.manager.views.hazards.foreseen import foreseen_hazards
from stackd.manager.views.hazards.routes import NO_CERTIFICATE
from stackd.spec.env.encrypted_variables import ENCRYPTED_SUFFIX
from stackd.spec.hazards import distinct
from stackd.spec.load_context import COMPOSE_DIALECT
from stackd.util.input_files import read_path


@dataclass(frozen=True, slots=True)
class Advice:
    stack: str
    key: str
    text: str


def cluster_choices(stacks: Sequence[StackNeeds]) -> Iterator[Advice]:
    """Yield the hazards that depend on the cluster. One command settles all missing certificates, so only the first counts."""
    has_named_certificates = False
    for stack in stacks:
        for hazard in distinct(foreseen_hazards(stack.spec)) if stack.has_loaded else ():
            if hazard.code == NO_CERTIFICATE:
                if has_named_certificates:
                    continue
                has_named_certificates = True
            yield Advice(stack.spec.name, hazard.code, f"{hazard.message}: {hazard.hint}")


def production_advice(
    folder: Path, tree: GitTree, files: Sequence[StackFile], stacks: Sequence[StackNeeds]
) -> Iterator[Advice]:
    """Analyze each Compose stack as it will be once its env files are committed."""
    repository = Repository(tree, untracked_paths(folder))
    local = {}
    for path in env_files_to_commit(stacks):
        with suppress(StackdError, OSError):  # the user has yet to write it
            local[path] = read_path(folder / path)
    future = repository.with_files(local)
    for file, stack in zip(files, stacks, strict=True):
        if stack.stack.dialect != COMPOSE_DIALECT or not stack.spec.services:
            continue
        encrypted = [path + ENCRYPTED_SUFFIX for path in env_files_to_commit([stack])]
        application = with_values(future, file, "", {})
        examples = {path: text for path, text in application.examples.items() if path not in local}
        for key, text in advice_for(replace(application, repository=repository, examples=examples), encrypted):
            yield Advice(stack.spec.name, key, text)
