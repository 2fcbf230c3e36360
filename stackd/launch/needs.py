"""Words what a commit of a launched repository newly needs, for `validate --git`, plans and the result of a release."""

from __future__ import annotations

from collections.abc import Iterator

from stackd.base.control_characters import escape_line
from stackd.base.errors import StackdError
from stackd.gitops.layout.discovery import StackFile
from stackd.launch.application import Application, load_application
from stackd.launch.findings import YES, Kind
from stackd.launch.later_commits import Baseline, launched_files, new_findings
from stackd.launch.repository import Repository

_MAX_POINTS = 8
_MAX_CHARACTERS = 400

_PROPOSED_TOPICS = frozenset({"env", "mode", "read-only", "restart", "stage", "unmount"})
"""The proposals without which something is broken or exposed. The others only improve a release."""

_DEVELOPMENT_TOPICS = frozenset({"command", "dockerfile"})


def new_needs(
    earlier: Repository, later: Repository, environment: str, *, names_closed_ports: bool = False
) -> list[tuple[StackFile, str]]:
    """Return a message for each stack that both commits launch, if it needs a decision. A cluster names closed ports itself."""
    known = launched_files(earlier, environment)
    needs = []
    for name, file in launched_files(later, environment).items():
        if name not in known:
            continue
        try:
            before = load_application(earlier, known[name], environment, {})
            after = load_application(later, file, environment, {})
        except StackdError:  # the reader reports invalid files
            continue
        if _texts(before) == _texts(after):
            continue
        points = list(dict.fromkeys(_points(after, Baseline.of(before), names_closed_ports=names_closed_ports)))
        shown = [escape_line(point[:_MAX_CHARACTERS].rstrip(".")) for point in points[:_MAX_POINTS]]
        if len(points) > _MAX_POINTS:
            shown.append(f"and {len(points) - _MAX_POINTS} more")
        if shown:
            needs.append((file, f"{name} has changes that need a decision for the server: {'; '.join(shown)}"))
    return needs


def _texts(application: Application) -> list[str]:
    return [source.text for source in application.loaded.sources.texts()]


def _points(application: Application, baseline: Baseline, *, names_closed_ports: bool) -> Iterator[str]:
    for finding in new_findings(application, baseline, {}):
        is_about_ports = finding.topic in ("close", "network")
        is_needed_proposal = finding.topic in _PROPOSED_TOPICS and finding.proposal == YES
        if finding.topic == "close" and finding.proposal == YES:
            if names_closed_ports and finding.advice:
                yield finding.advice
        elif finding.topic in _DEVELOPMENT_TOPICS:
            yield finding.advice or finding.text
        elif finding.kind is Kind.OBSTACLE or is_about_ports or is_needed_proposal:
            yield finding.text
    for path in baseline.new_env_files(application):
        yield f"give values for {path}, which git doesn't have"
