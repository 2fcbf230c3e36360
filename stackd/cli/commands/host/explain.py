"""`stackd explain`: look up the cause and remedy of an error code."""

from __future__ import annotations

import difflib
import re

import click

from stackd.base.errors import NotFound
from stackd.cli.core.invocation import Invocation, pass_invocation
from stackd.cli.core.options import example, output_option
from stackd.cli.error_codes import ErrorCode, all_codes
from stackd.cli.render.formats import list_document

_IN_BRACKETS = re.compile(r"\[([^]]*)\]")


@click.command(epilog=example("stackd explain spec.port.bad", "stackd explain schedule", "stackd explain -o json"))
@click.argument("code", default="")
@output_option("table", "json")
@pass_invocation
def explain(invocation: Invocation, code: str) -> None:
    """Explain an error code.

    CODE is shown in brackets in error messages, as in `error[CODE]`. A prefix lists all matching codes. Without CODE, all codes
    are listed.
    """
    known = list(all_codes())
    quoted = _IN_BRACKETS.search(code)
    query = (quoted[1] if quoted else code).strip(" .:")
    found = [one for one in known if not query or one.code == query or one.code.startswith(f"{query}.")]
    if not found:
        similar = difflib.get_close_matches(query, [one.code for one in known], n=1)
        hint = f'did you mean "{similar[0]}"?' if similar else "run `stackd explain` to list all codes"
        raise NotFound("cli.explain.unknown", f'unknown error code "{query}"', hint=hint)
    click.echo(list_document("ErrorCodeList", found) if invocation.as_json else "\n".join(map(_format_code, found)))


def _format_code(one: ErrorCode) -> str:
    lines = [one.code, f"  when: {one.when}"]
    return "\n".join([*lines, *([f"  what to do: {one.action}"] if one.action else [])])
