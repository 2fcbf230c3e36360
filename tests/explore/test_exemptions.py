"""A check makes no exception that the manual doesn't state."""

import ast
from pathlib import Path

import pytest

DOCS = Path(__file__).parents[2] / "docs"
MODULES = sorted(Path(__file__).with_name("checks").glob("*.py"))

FACTS = {
    *("builds", "commands", "commits", "group_of", "newest_commit", "pushes", "rejected", "release", "release_of"),
    *("commit_results", "dashboard", "history", "log", "running", "serving", "shape", "violations", "witness", "world"),
}
"""What a check may read from its `Run` anywhere. The rest says how the cluster was disturbed, which is an excuse."""

EXEMPTIONS = {"self.exempt", "self.is_stopped", "self.awaits_data", "self.awaits_member"}


def _calls(tree, names):
    return [node for node in ast.walk(tree) if isinstance(node, ast.Call) and ast.unparse(node.func) in names]


def _is_in_manual(condition, page="specification/guarantees.md"):
    return len(condition) > 10 and condition in " ".join((DOCS / page).read_text().split())


def _is_excuse(node):
    match node:
        case ast.Attribute(value=owner, attr=name):
            return ast.unparse(owner) in ("run", "self.run", "step") and name not in FACTS
        case ast.If(test=test, body=[*_, ast.Return(value=None) | ast.Continue()]):
            return not _calls(test, EXEMPTIONS)
    return False


def undocumented(source):
    """Return the code that misquotes the manual, or that skips a check or reads an excuse without a quotation."""
    tree = ast.parse(source)
    calls = _calls(tree, {"self.exempt"})
    quoted = {node for call in calls for node in ast.walk(call)}
    misquoted = [call for call in calls if not _is_in_manual(*map(ast.literal_eval, call.args[1:]))]
    unquoted = [node for node in ast.walk(tree) if node not in quoted and _is_excuse(node)]
    return [f"line {node.lineno}: {ast.unparse(node)}" for node in (*misquoted, *unquoted)]


@pytest.mark.parametrize("module", MODULES, ids=lambda path: path.name)
def test_each_exemption_quotes_its_condition_from_the_manual(module):
    assert undocumented(module.read_text()) == []


def test_exemptions_outside_the_checks_quote_the_manual_too():
    folders = ("explore", "chaos", "support/simulator", "support/state_checks")
    sources = [path.read_text() for folder in folders for path in (DOCS.with_name("tests") / folder).rglob("*.py")]
    calls = [call for source in sources if "exempt(" in source for call in _calls(ast.parse(source), {"exempt", "self.exempt"})]
    assert len(calls) > 100
    assert [ast.unparse(call) for call in calls if not _is_in_manual(*map(ast.literal_eval, call.args[1:]))] == []


@pytest.mark.parametrize(
    "source",
    [
        "self.exempt(True, 'unless it is inconvenient')",
        "self.exempt(True, '')",
        "self.require(holds or self.run.is_paused, 'rule')",
        "is_due = step.name != 'drain'",
        "if self.shape.on_docker: return",
    ],
)
def test_an_undocumented_exemption_is_found(source):
    assert len(undocumented(source)) == 1
