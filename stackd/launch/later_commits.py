"""Reviews a later commit of a launched stack: the same analysis, without the findings that an earlier commit has too."""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator, Mapping
from dataclasses import dataclass, replace

from stackd.gitops.layout.candidates import find_candidates
from stackd.gitops.layout.discovery import StackFile
from stackd.launch import env_files
from stackd.launch.analysis import analyze
from stackd.launch.application import Application, load_application
from stackd.launch.files import MIGRATE, overlay_path
from stackd.launch.findings import NO, YES, Finding, Findings, Kind
from stackd.launch.ports import PUBLIC_PORTS
from stackd.launch.repository import Repository, joined
from stackd.spec.env.dotenv import VARIABLES_FILE
from stackd.spec.env.encrypted_variables import ENCRYPTED_SUFFIX
from stackd.spec.named_environment import NamedEnvironment


@dataclass(frozen=True, slots=True)
class Baseline:
    """The findings of an earlier commit. The overlay left those with the keys `left`, and has settled those in `settled`.

    The latter are known by key and text: if one returns unchanged, then the user has taken its line out of the overlay.
    """

    left: frozenset[str]
    settled: frozenset[tuple[str, str]]
    without_values: frozenset[str]

    @classmethod
    def of(cls, application: Application) -> Baseline:
        file = application.file
        bare = replace(file, overrides=tuple(path for path in file.overrides if path != overlay_path(file)))
        environment = application.loaded.around.named_environment.name
        original = load_application(application.repository, bare, environment, application.loaded.env_overrides)
        return cls(
            left=frozenset(finding.key for finding in analyze(application, {})),
            settled=frozenset((finding.key, finding.text) for finding in analyze(original, {})),
            without_values=frozenset(_files_without_values(application)),
        )

    def new_env_files(self, application: Application) -> list[str]:
        return [path for path in _files_without_values(application) if path not in self.without_values]


def launched_files(repository: Repository, environment: str) -> dict[str, StackFile]:
    """Return the stacks whose files include the overlay of a launch, by name."""
    tree = repository.tree
    settings = repository.settings.for_environment(NamedEnvironment(environment))
    found = find_candidates(frozenset(tree.paths()), tree.links, "", settings)
    return {file.name: file for file in found.files if overlay_path(file) in file.overrides}


def new_findings(
    application: Application, baseline: Baseline, answers: Mapping[str, str], *, offers: Container[str] = ()
) -> list[Finding]:
    """Return the findings that the baseline lacks. `offers` may add PUBLIC_PORTS and MIGRATE for a stack without them."""
    is_offered = PUBLIC_PORTS in offers and application.loaded.document.extension.public_ports is None

    def is_new(finding: Finding) -> bool:
        if finding.topic == MIGRATE:
            return MIGRATE in offers
        is_known = finding.key in baseline.left or (finding.key, finding.text) in baseline.settled
        return not is_known or (is_offered and finding.topic in (PUBLIC_PORTS, "close"))

    given = dict(answers)
    for finding in analyze(application, {}):
        if is_new(finding):
            continue
        given.pop(finding.key, None)
        if finding.kind is Kind.PROPOSAL and finding.proposal == YES and finding.edits:
            given[finding.key] = NO  # the overlay lacks it, so no later rule may count on it
    return list(filter(is_new, analyze(application, given)))


def review_deployed_mounts(decided: Iterable[Finding], deployed: Baseline, answers: Mapping[str, str]) -> list[Finding]:
    """Stop before a folder that must be kept moves from a deployed mount to a new volume, which starts without its files."""
    findings = Findings(answers)
    for finding in decided:
        if finding.topic == "keep" and finding.edits and finding.key in deployed.left:
            service, _, target = finding.key.partition(".keep:")
            text = (
                f"{service} already runs with its mount at {target}, and what it has written in {finding.answer} doesn't move "
                "to the new volume. Save those files with `stackd cp`, go on, and copy them back."
            )
            findings.obstruct(f"{service}.written:{target}", text)
    return findings.items


def _files_without_values(application: Application) -> Iterator[str]:
    """Yield the env files that the application would read, and of which git has no version."""
    named = {joined(entry.path) for service in application.services.values() for entry in service.document.env_file}
    if env_files.unset_names(application):
        named.add(VARIABLES_FILE)
    for path in env_files.env_files_of(application):
        is_optional = path == VARIABLES_FILE and path not in named  # all its variables have defaults
        if is_optional or path in application.loaded.env_overrides.values():
            continue
        own = application.loaded.env_overrides.get(path, path)
        versions = (joined(application.file.folder, name) for name in (path, own, own + ENCRYPTED_SUFFIX))
        if not any(map(application.repository.has_file, versions)):
            yield path
