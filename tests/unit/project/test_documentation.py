"""Checks that documentation links resolve, and that commands and files named in pages and messages exist."""

from __future__ import annotations

import ast
import re
import shlex
from collections.abc import Iterator
from pathlib import Path

import click
import pytest

from stackd.cli.main import cli
from tests.support.transcripts import steps
from tests.unit.project.source import Module, modules

ROOT = Path(__file__).parents[3]
PAGES = sorted([*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md"), *ROOT.glob("examples/**/*.md"), ROOT / "benchmarks/README.md"])

_BLOCK = re.compile(r"^```.*?^```$", re.DOTALL | re.MULTILINE)
_LINK = re.compile(r"\]\(([^)\s]+)\)")
_HEADING = re.compile(r"^#+ (.+)$", re.MULTILINE)
_TYPED = re.compile(r"(?:^|&& +)(?:\$ |sudo |[A-Z_]+=\S+ )*(stackd (?:'[^'\n]*'|[^#;|&<>\n])+)", re.MULTILINE)
_QUOTED = re.compile(r"`(stackd [^`\n;|]+)`")
_FILE = re.compile(r"`((?:tests|docs|benchmarks)/[\w/.-]+\.(?:py|md))`")
_DESIGN_PAGE = re.compile(r"\bdesign/([\w-]+)")
_COMMENTED_SUFFIXES = {".py", ".lua", ".c", ".sh", ".js", ".md"}
_ANYTHING = "..."


def anchors(page: Path) -> set[str]:
    """Return the link anchors of a page's headings."""
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in _HEADING.findall(page.read_text())}


def broken_links(page: Path) -> Iterator[str]:
    for link in _LINK.findall(_BLOCK.sub("", page.read_text())):
        path, _, anchor = link.partition("#")
        target = page.parent / path if path else page
        if "://" not in link and (not target.exists() or (anchor and anchor not in anchors(target))):
            yield f"{page.relative_to(ROOT)}: {link}"


def commands(page: Path) -> Iterator[str]:
    text = page.read_text()
    for block in _BLOCK.findall(text):
        yield from _TYPED.findall(block.replace("\\\n", " "))
    yield from _QUOTED.findall(_BLOCK.sub("", text))


def unknown(line: str) -> str:
    """Return the first subcommand or option in a command line that stackd doesn't have, or "" if all exist."""
    words = shlex.split(line)[1:]
    command: click.Command = cli
    context = click.Context(cli)
    while isinstance(command, click.Group) and words and not words[0].startswith("-") and words[0] != _ANYTHING:
        found = command.get_command(context, words[0])
        if found is None:
            return words[0]
        command, context = found, click.Context(found, parent=context)
        del words[0]
    if command.context_settings.get("ignore_unknown_options"):
        return ""
    options = {name for parameter in command.get_params(context) for name in (*parameter.opts, *parameter.secondary_opts)}
    given = (word.partition("=")[0] for word in words if word.startswith("--"))
    return next((option for option in given if option not in options), "")


def test_every_documentation_link_resolves() -> None:
    assert [link for page in PAGES for link in broken_links(page)] == []


@pytest.mark.parametrize(
    "address",
    [
        # `stackd doctor` prints these paths.
        "docs/operations/firewalls.md",
        "docs/reference/limits.md#ipv6",
        # `stackd explain` prints this page's file name.
        "docs/reference/stack-file.md",
        # The installed list of error codes, stackd/cli/errors.md, names these pages in its text.
        "docs/guides/deploy-from-git.md",
        "docs/guides/secrets-and-configs.md",
        "docs/guides/volumes-and-backups.md",
        "docs/reference/commands.md",
    ],
)
def test_an_address_that_released_versions_print_still_exists(address: str) -> None:
    """Installed programs can't be corrected, so don't update this list when a page moves. Keep the page."""
    path, _, anchor = address.partition("#")
    assert (ROOT / path).is_file()
    if anchor:
        assert anchor in anchors(ROOT / path)


def test_every_command_in_the_documentation_exists() -> None:
    named = {(str(page.relative_to(ROOT)), line) for page in PAGES for line in commands(page)}
    assert len(named) > 200
    assert [(page, line, word) for page, line in sorted(named) if (word := unknown(line))] == []


def texts(module: Module) -> Iterator[str]:
    """Yield a module's string literals, except docstrings, with placeholders replaced by "..."."""
    docstrings = {node.value for node in module.find(ast.Expr)}
    for node in set(module.find(ast.JoinedStr, ast.Constant)) - docstrings:
        if isinstance(node, ast.JoinedStr):
            yield "".join(str(part.value) if isinstance(part, ast.Constant) else _ANYTHING for part in node.values)
        elif isinstance(node, ast.Constant) and isinstance(node.value, str):
            yield re.sub(r"\{\w*\}", _ANYTHING, node.value)


def test_every_command_in_an_error_hint_exists() -> None:
    named = {(path, line) for path, module in modules().items() for text in texts(module) for line in _QUOTED.findall(text)}
    assert len(named) > 150
    assert [(module, line, word) for module, line in sorted(named) if (word := unknown(line)) and _ANYTHING not in word] == []


def test_every_project_file_named_in_docs_or_code_exists() -> None:
    files = [*PAGES, *(path for top in ("stackd", "tests", "benchmarks") for path in ROOT.glob(f"{top}/**/*.py"))]
    named = {(file.name, path) for file in files for path in _FILE.findall(file.read_text())}
    assert len(named) > 10
    assert [(file, path) for file, path in sorted(named) if not (ROOT / path).exists()] == []


def test_every_cited_design_page_exists() -> None:
    """A citation has the form design/releases."""
    files = [*PAGES, ROOT / ".ci/run"]
    for folder in ("stackd", "tests", "benchmarks", "packaging"):
        files += [path for path in (ROOT / folder).rglob("*") if path.suffix in _COMMENTED_SUFFIXES and path.is_file()]
    cited = {(str(file.relative_to(ROOT)), name) for file in files for name in _DESIGN_PAGE.findall(file.read_text())}
    pages = {page.stem for page in ROOT.glob("docs/design/*.md")}
    assert len(cited) > 100
    assert [(file, name) for file, name in sorted(cited) if name not in pages] == []


def is_in_source(dotted: str) -> bool:
    """Return True if a name such as `util.files.write_atomic` is a package, a module, or something that a module mentions."""
    path = ROOT / "stackd"
    parts = dotted.split(".")
    while parts and (path / parts[0] / "__init__.py").exists():
        path /= parts.pop(0)
    if not parts:
        return True
    module = path / f"{parts[0]}.py"
    return module.exists() and all(name in module.read_text() for name in parts[1:])


def test_every_module_named_in_the_architecture_and_the_design_pages_exists() -> None:
    packages = "|".join(path.parent.name for path in ROOT.glob("stackd/*/__init__.py"))
    dotted = re.compile(rf"`((?:{packages})(?:\.\w+)+)`")
    pages = [ROOT / "docs/development/architecture.md", *ROOT.glob("docs/design/*.md")]
    named = {(page.name, name) for page in pages for name in dotted.findall(page.read_text())}
    files_and_error_codes = {"daemon.json", "manager.no_leader", "raft.storage_failed"}
    assert len(named) > 200
    assert [(page, name) for page, name in sorted(named) if name not in files_and_error_codes and not is_in_source(name)] == []


def test_readme_has_only_commands_that_a_test_runs():
    """tests/manual/test_readme.py and tests/integration/install follow three sections. Other tests run the remaining two."""
    sections = {step.section: step.commands for step in steps(ROOT / "README.md")}
    launch, *_ = steps(ROOT / "docs/getting-started/quickstart.md")
    assert sections.pop("Deploy your application") == launch.commands
    # tests/integration/first_hour/test_bare_debian.py runs the demo, and the first stage of .ci/run runs the tests.
    assert [command.partition("#")[0].strip() for command in sections.pop("")] == ["make demo", "make test"]
    assert list(sections) == ["Install", "Run a cluster that follows git", "Deploy without git"]
