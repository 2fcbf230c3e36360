"""The source uses the standard terms of docs/reference/glossary.md, and docstrings name their subject."""

import ast
import re

import pytest

from tests.unit.project.source import PACKAGE, Module, modules

pytestmark = pytest.mark.slow

INSTEAD = {
    "desk": "handlers",
    "duty": "controller",
    "heed": "apply",
    "door": "transport, adapter or port",
    "doorway": "proxy endpoint",
    "mend": "repair or fix",
    "vigil": "watcher",
    "deed": "action",
    "hurdle": "blocker",
    "stranger": "orphan",
    "workforce": "task set",
    "whoever": "the user or the caller",
    "somebody": "the user or the caller",
}
"""Words to avoid, and what to write in their place."""

NOT_MOVING = re.compile(r"(?<![\w.-])(held|holds? (up|back)|awaiting|awaits|blocked|stuck|frozen|deferred)(?![\w-])", re.I)
"""Words for which text for people says "waiting"."""

OLDER_SPELLING = re.compile(r"cluster ca users?\b|stackd (service logs|stack deploy|swarm)\b|env_file: compose")
"""Spellings that keep working, but appear only in the reference and in their own help."""

QUESTION = re.compile(r"(What|Whether|Who|Why|Where|How|Which) ")
DEFINITIONS = (ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef)


def findings(module):
    """Yield a line number and an instruction for each definition or docstring that breaks a rule.

    Fields and quoted names are exempt, because stored and sent names can't change.
    """
    for node in module.find(ast.Expr, *DEFINITIONS):
        match node:
            case ast.Expr(ast.Constant(str(text))):
                if QUESTION.match(text):
                    yield node.lineno, "start with a verb or a noun"
                text = re.sub(r'`[^`]*`|"[^"]*"', "", text)
            case _ if isinstance(node, DEFINITIONS):
                text = node.name
            case _:
                continue
        words = {word.lower().removesuffix("s") for word in re.findall(r"[A-Z]?[a-z]+", text)}
        yield from ((node.lineno, f'write "{INSTEAD[word]}" for "{word}"') for word in sorted(words & INSTEAD.keys()))


def test_definitions_and_docstrings_of_the_source_use_standard_terms():
    assert [f"{path}:{line}: {text}" for path, module in modules().items() for line, text in findings(module)] == []


def messages(module):
    """Return a module's strings of several words, except docstrings. Single words are JSON values and codes."""
    docstrings = {node.value for node in module.find(ast.Expr)}
    return [
        node.value
        for node in module.find(ast.Constant)
        if node not in docstrings and isinstance(node.value, str) and " " in node.value
    ]


def test_messages_and_the_dashboard_have_one_word_for_waiting():
    texts = [text for module in modules().values() for text in messages(module)]
    texts += [text for path in PACKAGE.rglob("*.js") for text in re.findall(r"'(.*?)'", path.read_text()) if " " in text]
    assert list(filter(NOT_MOVING.search, texts)) == []


def test_guides_examples_and_hints_have_no_older_spelling():
    patterns = ("README.md", "docs/getting-started/*.md", "docs/guides/*.md", "docs/operations/*.md", "examples/**/*.md")
    pages = [PACKAGE / "cli/errors.md", *(path for pattern in patterns for path in PACKAGE.parent.glob(pattern))]
    hints = [text for module in modules().values() for text in messages(module) if "`" in text]
    lines = [line for path in pages for line in path.read_text().splitlines()]
    assert list(filter(OLDER_SPELLING.search, (*hints, *lines))) == []


@pytest.mark.parametrize("source", ["class BackupDesk: ...", "def heed_networks(): ...", '"""Whether it runs."""'])
def test_vocabulary_check_reports_project_jargon_or_a_docstring_without_a_subject(source):
    assert len(list(findings(Module(source)))) == 1
