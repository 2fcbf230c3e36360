"""Each kind of problem has a story that follows its hint, or a reason here why it has none."""

import ast
import importlib
from pathlib import Path

from stackd.engine.slots.health import ConditionKind
from tests.explore.hints.stories import STORIES

ROOT = Path(__file__).parents[3]

FOLLOWED_ELSEWHERE = {
    "certificate": "tests/age/test_expiry.py",
    "disk": "tests/integration/node/test_upkeep.py",
    "dns": "tests/integration/ingress/test_entry_dns.py",
    "file-conflict": "tests/integration/node/test_writable_git_folders.py",
    "needed-stack": "tests/explore/test_needed_stacks.py",
    "outside-volumes": "tests/integration/node/test_files_outside_volumes.py",
    "older-commit": "tests/explore/test_notices.py",
    "pushed-images": "tests/age/life.py",
    "reboot": "tests/integration/cluster/test_node_reboot.py",
    "stack-order": "tests/explore/test_needed_stacks.py",
    "token": "tests/unit/manager/notify/test_token_expiries.py",
}

WITHOUT_STORY = {
    "it takes several nodes": {"duplicate-node", "mirror", "network", "old-version", "restore", "split-files", "unreachable"},
    "it takes a bug, a wrong clock or several teams": {"backup-writers", "fault", "frozen", "schedule-late", "user"},
    "it takes a manager that has lost its time zone data": {"schedule"},
}


def _kind_expressions(tree):
    """Yield the expressions that give the problems of a module their kind."""
    for node in ast.walk(tree):
        match node:
            case ast.Call(func=ast.Name("problem"), args=[kind, _, *_]) | ast.Assign(targets=[ast.Name("kind")], value=kind):
                yield kind
            case ast.Call(func=ast.Name("ProblemView" | "problem" | "partial"), keywords=keywords):
                yield from (keyword.value for keyword in keywords if keyword.arg == "kind")
            case ast.Assign(targets=[ast.Tuple(names)], value=ast.Tuple(values)):
                yield from (value for name, value in zip(names, values, strict=False) if ast.unparse(name) == "kind")


def _kinds_in(path):
    module = importlib.import_module(".".join(path.relative_to(ROOT).with_suffix("").parts))
    for expression in _kind_expressions(ast.parse(path.read_text())):
        for node in ast.walk(expression):
            match node:
                case ast.Constant(str(kind)):
                    yield kind
                case ast.Name(name) if name.isupper():
                    yield getattr(module, name)


def test_each_kind_of_problem_has_a_story_or_a_reason():
    paths = [path for path in (ROOT / "stackd/manager").rglob("*.py") if "ProblemView" in path.read_text()]
    kinds = {kind.value for kind in ConditionKind}.union(*map(_kinds_in, paths))
    told = {story.kind for story in STORIES}
    excused = set(FOLLOWED_ELSEWHERE).union(*WITHOUT_STORY.values())
    assert kinds - told - excused == set(), "add a story to stories/"
    assert (told | excused) - kinds == set()
    assert told & excused == set()


def test_the_other_tests_still_meet_their_problems():
    for kind, path in FOLLOWED_ELSEWHERE.items():
        assert f'kind == "{kind}"' in (ROOT / path).read_text()
