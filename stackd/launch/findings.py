"""A finding is one thing to decide or to know about an application, with the keys that its answer needs."""

from __future__ import annotations

import enum
from collections.abc import Hashable, Mapping
from dataclasses import dataclass, field

from stackd.base.errors import StackdError

YES = "yes"
NO = "no"
NONE = "none"
IGNORE = "ignore"


class Kind(enum.StrEnum):
    QUESTION = enum.auto()
    """Only the user knows the answer."""
    PROPOSAL = enum.auto()
    OBSTACLE = enum.auto()
    """No key can settle it. The user changes the repository, or answers `ignore`."""
    NOTE = enum.auto()


class Tag(enum.Enum):
    RESET = "!reset null"


@dataclass(frozen=True, slots=True)
class Override:
    """A value that replaces that of the earlier files, instead of being merged with it."""

    value: object


@dataclass(frozen=True, slots=True)
class Edit:
    """A value for a key of the overlay. The lists of several edits are joined."""

    path: tuple[str, ...]
    value: object
    comment: str


def service_edit(service: str, key: str, value: object, comment: str) -> Edit:
    """Return an edit of a service's key, such as `x-stackd.route`."""
    return Edit(("services", service, *key.split(".")), value, comment)


@dataclass(slots=True)
class Finding:
    """`key` names it in `--answer`. Its `answer` is None until an open question or an obstacle has one."""

    kind: Kind
    key: str
    text: str
    proposal: str = ""
    answer: str | None = None
    is_required: bool = False
    edits: list[Edit] = field(default_factory=list)
    advice: str = ""
    """The text for a user who isn't asked this question."""
    readable: list[str] = field(default_factory=list)
    """The variables of `.env` that its answer needs unencrypted."""
    remedy: str = ""
    """The way to remove an obstacle, in a few words."""
    is_risky: bool = False
    """The proposal may break or expose the site. So it isn't folded, and Enter doesn't answer the question."""
    variables: dict[tuple[str, str], str | None] = field(default_factory=dict, repr=False)
    """The values that its answer writes into production's env files, by file and name, in their syntax. None removes one."""
    unanswered: str = ""
    """The value that applies while an optional question has no answer, if that isn't its proposal."""
    replaced: set[str] = field(default_factory=set)
    """The variables that its answer gives a new password."""
    added: dict[str, set[str]] = field(default_factory=dict)
    """The variables that its answer adds to `.env`, each with the services that it is meant for."""

    @property
    def blocks(self) -> bool:
        return self.is_required and self.answer is None

    @property
    def topic(self) -> str:
        """Return the key without its service and its object, such as `unmount` for `web.unmount:/app`."""
        return self.key.partition(":")[0].rpartition(".")[2]

    def as_record(self) -> dict[str, object]:
        """Return the finding for JSON output."""
        return {"key": self.key, "kind": self.kind.value, "text": self.text, "proposal": self.proposal, "answer": self.answer}


class Findings:
    """Collects the findings of one analysis, and gives each the user's answer, or else the proposed one."""

    def __init__(self, answers: Mapping[str, str]) -> None:
        self.items: list[Finding] = []
        self._answers = answers
        self._shared: dict[Hashable, str | None] = {}

    def is_answered(self, key: str) -> bool:
        return key in self._answers

    def ask(self, key: str, text: str, proposal: str = "", *, is_required: bool = True) -> Finding:
        """Add a question, whose proposal counts only once a person has confirmed it."""
        return self._add(Finding(Kind.QUESTION, key, text, proposal, self._answers.get(key), is_required))

    def ask_once(self, subject: Hashable, key: str, text: str, proposal: str, *, is_required: bool = True) -> Finding:
        """Add a question that takes the answer to the first one about the same `subject`, unless it has its own."""
        question = self.ask(key, text, proposal, is_required=is_required)
        first = self._shared.setdefault((subject, proposal), question.answer)
        question.answer = question.answer or first
        return question

    def propose_value(self, key: str, text: str, proposal: str) -> Finding:
        return self._add(Finding(Kind.PROPOSAL, key, text, proposal, self._answers.get(key, proposal)))

    def propose(self, key: str, text: str, *edits: Edit, default: bool = True) -> bool:
        """Add a choice between yes and no. Return True, and keep the `edits`, if the answer is yes."""
        finding = self.propose_value(key, text, YES if default else NO)
        if finding.answer not in (YES, NO):
            raise bad_answer(finding, "answer yes or no")
        if finding.answer == YES:
            finding.edits += edits
        return finding.answer == YES

    def obstruct(self, key: str, text: str, remedy: str = "do what its line says") -> None:
        finding = self._add(Finding(Kind.OBSTACLE, key, text, answer=self._answers.get(key), is_required=True, remedy=remedy))
        if finding.answer not in (None, IGNORE):
            raise bad_answer(finding, f"the only answer is {IGNORE}")

    def note(self, key: str, text: str) -> None:
        self._add(Finding(Kind.NOTE, key, text))

    def _add(self, finding: Finding) -> Finding:
        self.items.append(finding)
        return finding


def bad_answer(finding: Finding, hint: str) -> StackdError:
    """Return the error for a finding's invalid answer."""
    message = f'invalid answer "{finding.answer}" for {finding.key}'
    return StackdError("launch.answer.bad", message, hint=hint, subject=finding.key)
