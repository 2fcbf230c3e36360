"""Gets the answers to findings from the options or from the person at the terminal, and prints them."""

from __future__ import annotations

import shlex
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress

import click
import msgspec

from stackd.base.control_characters import escape_line
from stackd.base.errors import Refused, StackdError
from stackd.base.numbers import whole_number
from stackd.cli.commands.launch.options import LaunchOptions
from stackd.cli.commands.launch.typed_input import TypedInput
from stackd.cli.core.width import wrap
from stackd.launch.findings import IGNORE, NO, YES, Finding, Kind
from stackd.launch.routine import routine_subject
from stackd.spec.nodes import nearest

Analysis = Callable[[Mapping[str, str]], list[Finding]]

ANSWERS_FILE = "answers.enc"

_OPEN_FOLD = "all"
_ASKED_EACH_TIME = frozenset({"access", "compose", "compose-runs", "empty-data", "readable", "written"})
"""The topics that consent to a risk for secrets or data. The next run may have other values, or another server."""


class _Answer(msgspec.Struct, frozen=True):
    """An answer, with the finding's text and proposal when it was given."""

    text: str
    proposal: str
    value: str


class Interview:
    """The answers so far. `findings` has all that were settled. Typed answers are kept for the next run, if this one stops."""

    def __init__(self, options: LaunchOptions, typed: TypedInput, *, is_attended: bool) -> None:
        self.is_attended = is_attended
        self.answers: dict[str, str] = {}
        self.findings: list[Finding] = []
        self._typed = typed
        self._is_dry_run = options.dry_run
        self._kept: dict[str, _Answer] = {}
        with suppress(msgspec.DecodeError):  # another version has written them, so they are asked again
            self._kept = msgspec.json.decode(typed.read(ANSWERS_FILE) or b"{}", type=dict[str, _Answer])
        self._recalled: set[str] = set()
        self._shows_all = options.show_all
        self._domain = options.domain
        for entry in options.answers:
            key, _, value = entry.partition("=")
            if not value:
                raise click.BadParameter(f'"{entry}" is not KEY=VALUE', param_hint="--answer")
            self.answers[key] = value
        self._given = list(self.answers)

    def settle(self, analyze: Analysis) -> list[Finding]:
        """Ask the open questions, and let the user change the proposals. Raises Refused if something stays open."""
        while True:
            findings = self._ask_questions(analyze)
            shown = self._print_findings(findings)
            has_choices = any(finding.kind is not Kind.NOTE for finding in findings)
            if not (self.is_attended and has_choices) or not self._change_one(shown):
                break
        self.findings += findings
        if blocking := [finding for finding in findings if finding.blocks]:
            message = f"cannot launch until this is settled: {', '.join(finding.key for finding in blocking)}"
            raise Refused("launch.unsettled", message, hint="; ".join(map(_remedy, blocking)))
        return findings

    def check_all_used(self) -> None:
        """Raise StackdError for an `--answer` that no finding has taken."""
        keys = [finding.key for finding in self.findings if finding.kind is not Kind.NOTE]
        for key in self._given:
            if key not in keys and self.answers.get(key) != IGNORE:
                near = nearest(key, keys)
                hint = f'did you mean "{near}"?' if near else "run `stackd launch --dry-run --show-all` to list the keys"
                raise StackdError("launch.answer.bad", f"--answer {key} matches no finding", hint=hint)

    def confirm(self, question: str) -> None:
        if self.is_attended and not click.confirm(escape_line(question), default=True):
            raise Refused("cli.declined", "the launch was cancelled")

    def _ask_questions(self, analyze: Analysis) -> list[Finding]:
        while True:
            try:
                findings = analyze(self.answers)
            except StackdError as error:
                if error.code != "launch.answer.bad" or not (self.is_attended or error.subject in self._recalled):
                    raise
                click.echo(f"{error.message}: {error.hint}")
                self._withdraw(error.subject)
                continue
            question = next((item for item in findings if item.kind is Kind.QUESTION and item.answer is None), None)
            host = next((item for item in findings if item.blocks and item.topic == "host"), None)
            if host and self._domain and (host is question or not self.is_attended):
                self.answers[host.key] = self._domain
                self._domain = ""
            elif self._recall_one(findings):
                continue
            elif question and self.is_attended:
                self._prompt(question, "" if question.is_risky else question.proposal)
            else:
                return findings

    def _recall_one(self, findings: Sequence[Finding]) -> bool:
        """Take one answer from a stopped run, unless an option has given it. Return False if there is none."""
        for finding in findings:
            if finding.key in self.answers or (self._domain and finding.is_required and finding.topic == "host"):
                continue
            kept = self._kept.get(finding.key)
            if kept and (kept.text, kept.proposal) == (finding.text, finding.proposal):  # otherwise the files have changed
                if not self._recalled:
                    click.echo("Continuing with the answers that you typed before. The list shows them.")
                self.answers[finding.key] = kept.value
                self._recalled.add(finding.key)
                return True
        return False

    def _print_findings(self, findings: Sequence[Finding]) -> list[Finding]:
        """Print what needs reading, and one line for the rest. Return the findings that have got a number."""
        choices = [finding for finding in findings if finding.kind is not Kind.NOTE]
        folded = [finding for finding in choices if routine_subject(finding) and finding.key not in self._recalled]
        listed = [finding for finding in choices if finding not in folded] + folded
        if self._shows_all or len(folded) == 1:
            folded = []
        shown = listed[: len(listed) - len(folded)]
        if findings:
            click.echo()
        for number, finding in enumerate(shown, 1):
            answer = finding.answer or finding.unanswered or finding.proposal
            if finding.blocks:
                answer = "STOP" if finding.kind is Kind.OBSTACLE else "?"
            click.echo(wrap(f"{number:3}. [{answer}] {finding.text} ({finding.key})"))
        if folded:
            way = f'type "{_OPEN_FOLD}"' if self.is_attended else "pass --show-all"
            subjects = sorted(set(map(routine_subject, folded)))
            click.echo(wrap(f"   + {len(folded)} routine choices: {', '.join(subjects)} ({way} to see them)"))
        for finding in findings:
            if finding.kind is Kind.NOTE:
                click.echo(wrap(f"note: {finding.text}"))
        return shown

    def _change_one(self, shown: Sequence[Finding]) -> bool:
        """Return False once the user leaves the list as it is."""
        verb = "stop" if any(finding.blocks for finding in shown) else "accept"
        text = f"Press Enter to {verb}, or type the number of a line to change it"
        typed = click.prompt(text, default="", show_default=False).strip()
        if typed in ("", "0"):
            return False
        number = whole_number(typed, 1, len(shown))
        if not number:  # the whole list also helps with anything else that was typed
            self._shows_all = True
            return True
        finding = shown[number - 1]
        if finding.kind is Kind.OBSTACLE and finding.answer:
            self._withdraw(finding.key)
        elif finding.kind is Kind.OBSTACLE:
            self._answer(finding, IGNORE)
        elif finding.answer in (YES, NO):
            self._answer(finding, NO if finding.answer == YES else YES)
        else:
            self._prompt(finding, finding.answer or "")
        return True

    def _prompt(self, finding: Finding, default: str) -> None:
        self._answer(finding, click.prompt(wrap(escape_line(finding.text)), default=default or None).strip())

    def _answer(self, finding: Finding, answer: str) -> None:
        self.answers[finding.key] = answer
        if finding.topic not in _ASKED_EACH_TIME:
            self._kept[finding.key] = _Answer(finding.text, finding.proposal, answer)
            self._save()

    def _withdraw(self, key: str) -> None:
        del self.answers[key]
        if self._kept.pop(key, None):
            self._save()

    def _save(self) -> None:
        if not self._is_dry_run:
            self._typed.keep(ANSWERS_FILE, msgspec.json.encode(self._kept))


def _remedy(finding: Finding) -> str:
    if finding.kind is Kind.OBSTACLE:
        return f"{finding.remedy}, or pass `--answer {shlex.quote(f'{finding.key}={IGNORE}')}`"
    entry = f"{finding.key}={finding.proposal or 'VALUE'}"
    return f"pass `--answer {shlex.quote(entry)}`"
