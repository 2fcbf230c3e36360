"""`stackd validate`: check stack files for errors. No daemon is needed."""

from __future__ import annotations

from dataclasses import replace

import click

from stackd.base.errors import Position, Problem
from stackd.cli.core.invocation import Invocation, pass_invocation
from stackd.cli.core.options import StackSelection, example, file_options, output_option
from stackd.cli.render.formats import document
from stackd.cli.render.humanize import count
from stackd.cli.stack_files import StackLoadResult, check_stacks, settings_problems
from stackd.spec.report import format_problems, problem_record


@click.command(epilog=example("stackd validate -f stacks/", "stackd validate -f web.yaml -o github"))
@file_options
@output_option("table", "json", "github", "sarif")
@pass_invocation
@click.pass_context
def validate(ctx: click.Context, invocation: Invocation, selection: StackSelection) -> None:
    """Validate stack files.

    Reports all problems. For a directory, also checks its source settings (.stackd.yaml). No daemon is needed. Exits with 1 if
    there are errors.
    """
    findings = check_stacks(selection, invocation.environment)
    unsupported = (problem for stack in findings.stacks for problem in stack.loaded.unsupported_keys())
    findings = replace(findings, problems=(*findings.problems, *unsupported, *settings_problems(selection, findings)))
    match invocation.output:
        case "json":
            click.echo(document("ValidationReport", _report(findings)))
        case "github":
            for problem in findings.problems:
                click.echo(_github_line(problem))
            click.echo(_summary(findings), err=True)
        case "sarif":
            from stackd.cli.render.sarif import sarif

            click.echo(sarif(findings.problems))
            click.echo(_summary(findings), err=True)
        case _:
            _print_text(findings)
    if findings.errors:
        ctx.exit(1)


def _print_text(findings: StackLoadResult) -> None:
    if findings.problems:
        click.echo(format_problems(findings.problems))
    click.echo(_summary(findings))


def _summary(findings: StackLoadResult) -> str:
    """Return a summary such as "2 files, 3 errors", including the number of warnings if there are any."""
    parts = [count(findings.files, "file"), count(len(findings.errors), "error")]
    if findings.warnings:
        parts.append(count(len(findings.warnings), "warning"))
    return ", ".join(parts)


def _report(findings: StackLoadResult) -> dict[str, object]:
    return {
        "files": findings.files,
        "errors": len(findings.errors),
        "warnings": len(findings.warnings),
        "items": [problem_record(problem) for problem in findings.problems],
    }


def _github_line(problem: Problem) -> str:
    """Format a problem as an escaped GitHub Actions workflow command, which annotates the line in a pull request."""
    position = problem.position or Position(file="")
    fields = {"file": position.file, "line": position.line, "col": position.column, "title": problem.code}
    properties = ",".join(f"{key}={_escaped(str(value), property=True)}" for key, value in fields.items() if value)
    text = f"{problem.message} ({problem.hint})" if problem.hint else problem.message
    return f"::{problem.severity} {properties}::{_escaped(text)}"


def _escaped(text: str, *, property: bool = False) -> str:
    escaped = text.replace("%", "%25").replace("\r", "%0D").replace("\n", "%0A")
    return escaped.replace(":", "%3A").replace(",", "%2C") if property else escaped
