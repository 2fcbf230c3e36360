"""Writes the plain keys into both copies of the stack file's JSON schema, and into its reference: `make key-reference`."""

from __future__ import annotations

import json
import re
from pathlib import Path

from stackd.spec.compose.keys import CONFIRMABLE
from stackd.spec.plain.key import Need, PlainKey
from stackd.spec.plain.table import PLAIN_KEYS

ROOT = Path(__file__).parents[1]
SCHEMA = ROOT / "schemas/stack.schema.json"
PAGE = ROOT / "docs/reference/stack-file.md"

_HEADER = "| Key | Value | Description | Needs |\n|---|---|---|---|\n"
_NEEDS = {Need.NAMESPACES: "namespaces", Need.ROOT: "root", Need.DOCKER: "Docker", Need.WINDOWS: "Windows"}


def generated_files() -> dict[Path, str]:
    """Return the text that each file should have. The parts that the table doesn't describe stay as they are."""
    schema = _schema()
    before, rest = PAGE.read_text("utf-8").split(_HEADER)
    page = before + _HEADER + "\n".join(map(_row, PLAIN_KEYS)) + re.sub(r"\A(\|.*\n)*", "\n", rest)
    return {SCHEMA: schema, PAGE: page}


def _schema() -> str:
    schema = json.loads(SCHEMA.read_text("utf-8"))
    service = schema["definitions"]["service"]
    plain = {key.name: {"description": key.help, **key.kind.schema} for key in PLAIN_KEYS}
    service["properties"] = dict(sorted((service["properties"] | plain).items()))
    confirm = schema["definitions"]["service_extension"]["properties"]["confirm"]
    confirm["items"]["anyOf"][0]["enum"] = [*CONFIRMABLE, ""]
    return json.dumps(schema, indent=2, ensure_ascii=False) + "\n"


def _row(key: PlainKey) -> str:
    needs = []
    if need := _NEEDS.get(key.process.needs):
        needs.append(f"{need} {key.process.condition}".strip())
    if any(key.docker.api):
        needs.append("Docker API {}.{}".format(*key.docker.api))
    if key.host_access:
        needs.append("`host`")
    if key.level > 1:
        needs.append(f"level {key.level}")
    if key.opt_in:
        needs.append("[`confirm`](#services-that-were-deployed-with-a-key-ignored)")
    return f"| `{key.name}` | {key.kind.summary} | {key.help} | {', '.join(needs)} |"


if __name__ == "__main__":
    for path, text in generated_files().items():
        path.write_text(text, "utf-8")
