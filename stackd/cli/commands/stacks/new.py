"""`stackd new` and `stackd schema`: create a starter stack file, and print the JSON schema for editors. No daemon is needed."""

from __future__ import annotations

from pathlib import Path

import click

from stackd.base.errors import Refused, StackdError
from stackd.cli.core.options import example
from stackd.spec.schema import schema_text
from stackd.spec.syntax.shorthand import stack_name

_SCHEMA_FILE = "stack.schema.json"

_STARTER = """\
# yaml-language-server: $schema=./{schema}
#
# The stack "{name}". Check it with `stackd validate -f {folder}`, run it with `stackd up {folder}`,
# or deploy it to a running node with `stackd apply -f {folder}`.
name: {name}

services:
  web:
    image: python:3-alpine
    init: true                     # forwards the stop signal to the command
    command:
      - python3
      - -uc
      - |
        from wsgiref.simple_server import make_server

        def hello(request, respond):
            respond("200 OK", [("Content-Type", "text/plain")])
            return [b"Hello from {name}\\n"]

        make_server("", 8080, hello).serve_forever()
    ports:
      - "8080:8080"
    deploy:
      replicas: 1
      # resources:                 # limits need Docker or root
      #   limits:
      #     memory: 128M
"""
"""Template of the stack file that `stackd new` writes. Its hello-world web server returns a fixed text, so that it exposes no
files. It listens on the port that it publishes, as a node without Docker or root requires.
"""


@click.command(epilog=example("stackd new shop", "stackd new shop --directory stacks/shop"))
@click.argument("name")
@click.option(
    "--directory",
    type=click.Path(path_type=Path, file_okay=False),
    help="Output directory (default: a new directory called NAME).",
)
def new(name: str, directory: Path | None) -> None:
    """Create a starter stack file.

    Also writes the JSON schema, for completion and validation in editors. Existing files are never overwritten.
    """
    name = stack_name(name)
    folder = directory or Path(name)
    _write(folder / "stack.yaml", _STARTER.format(schema=_SCHEMA_FILE, name=name, folder=folder))
    schema = folder / _SCHEMA_FILE
    if not schema.exists():
        _write(schema, schema_text())
    click.echo(f"{folder / 'stack.yaml'}")
    click.echo(f"Run it with: stackd up {folder}", err=True)


@click.command(epilog=example("stackd schema > stack.schema.json", "stackd schema settings > settings.schema.json"))
@click.argument("of", type=click.Choice(("stack", "settings", "cluster")), default="stack")
def schema(of: str) -> None:
    """Print the JSON schema of stack, settings or cluster files.

    The schema uses draft-07, and is meant for editors and other tools.
    """
    click.echo(schema_text(of), nl=False)


def _write(path: Path, text: str) -> None:
    """Create a file. Raises Refused("cli.new.exists") if it exists, or StackdError("cli.new.unwritable") on other errors."""
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        with path.open("x", encoding="utf-8") as file:
            file.write(text)
    except OSError as exc:
        if path.exists():
            hint = "choose another name or another --directory"
            raise Refused("cli.new.exists", f"{path} already exists", hint=hint) from exc
        raise StackdError("cli.new.unwritable", f"cannot write {path}: {exc.strerror}") from exc
