"""Output for commands whose result is the list of objects that they have changed."""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any

import click

from stackd.cli.core.invocation import Invocation
from stackd.cli.core.options import output_option
from stackd.cli.render.formats import document

_ITEMS = "stackd.results"


def result_option(command: Callable[..., None]) -> Callable[..., None]:
    """Add `-o json` to a command that calls `report`. The document also lists what was changed before an error."""

    @functools.wraps(command)
    def wrapper(*args: Any, **given: Any) -> None:
        ctx = click.get_current_context()
        if not ctx.ensure_object(Invocation).as_json:
            command(*args, **given)
            return
        items: list[object] = ctx.meta.setdefault(_ITEMS, [])
        has_ended = False
        try:
            command(*args, **given)
            has_ended = True
        finally:
            if items or has_ended:
                click.echo(document("ResultList", {"items": items}))

    return output_option("table", "json")(wrapper)


def report(name: str, message: str = "", **details: object) -> None:
    """Print `message`, or else the name of the changed object. With `-o json`, add an item to the document instead."""
    items = click.get_current_context().meta.get(_ITEMS)
    if items is None:
        click.echo(message or name)
    else:
        items.append({"name": name, "message": message, **details})
