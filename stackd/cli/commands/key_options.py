"""Makes command-line options from the keys of the cluster file, so that the two cannot diverge."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import click

from stackd.cli.core.options import DURATION, SIZE
from stackd.spec.cluster_file.columns import Key, Kind

_TYPES = {Kind.INTEGER: int, Kind.DURATION: DURATION, Kind.SIZE: SIZE}


def key_option[Decorated: Callable[..., Any]](key: Key, *names: str, **overrides: Any) -> Callable[[Decorated], Decorated]:
    """Return the option that sets what `key` declares. `names` and `overrides` are passed on to click."""
    derived: dict[str, Any] = {
        "type": click.Choice(key.choices) if key.choices else _TYPES.get(key.kind),
        "multiple": key.many or key.kind is Kind.PAIRS,
        "metavar": key.metavar,
        "help": key.help,
    }
    return click.option(key.option, *names, **derived | overrides)
