"""`variables` in `.stackd.yaml`: which files a stack reads, which value wins, and what a change of one costs."""

import json
from unittest import mock

import pytest

from stackd.base.errors import SpecErrors
from stackd.gitops.reader import StackReader
from stackd.gitops.settings.file import read_settings
from stackd.gitops.trees.directory import DirectoryTree
from stackd.spec.env import dotenv
from stackd.spec.load import load_stack
from stackd.spec.named_environment import NamedEnvironment
from tests.support.builders.planned_source import TextBlobs, app, text_tree
from tests.support.builders.sources import write
from tests.support.builders.variables import encrypted, started

SHOP = "apps/shop/compose.yaml"
USES = app(more="environment: {V: '${V}'}")
SECRET = encrypted("V=secret\n").decode()


def read(files, environment="", daemon=None):
    return StackReader(daemon or {}, named_environment=NamedEnvironment(environment)).read(text_tree(files), "ops")


def environment_of(files, *arguments):
    found = read(files, *arguments)
    assert not found.all_errors
    return started(found.stacks[0].spec).env


def test_each_file_beats_those_before_it():
    settings = {
        "variables": ["first.env", "second.env"],
        "folders": {"apps/shop": {"variables": "inner.env"}, "apps": {"variables": "outer.env"}, "x": {"variables": "x.env"}},
        "environments": {"staging": {"variables": "staging.env"}, "production": {"variables": "missing.env"}},
    }
    order = ["first.env", "second.env", "outer.env", "inner.env", "staging.env", "apps/shop/.env"]
    files = {".stackd.yaml": json.dumps(settings), SHOP: USES, "x.env": "V=x"} | dict.fromkeys(order, "OTHER=1")
    assert environment_of(files, "staging", {"V": "daemon"}) == ("V=daemon",)
    for path in order:
        files[path] = f"V={path}"
        assert environment_of(files, "staging", {"V": "daemon"}) == (f"V={path}",)


def test_the_env_file_of_an_included_file_wins_too():
    files = {".stackd.yaml": "variables: a.env", "a.env": "V=shared", "compose.yaml": "include: [part/web.yml]"}
    assert environment_of(files | {"part/web.yml": USES, "part/.env": "V=own"}) == ("V=own",)


@pytest.mark.parametrize("later", ["b.env", "c.env.enc", "apps/shop/.env", "apps/shop/.env.enc"])
@pytest.mark.parametrize("first", ["a.env", ".env.enc"])
def test_a_value_may_use_an_earlier_one(first, later):
    files = dict.fromkeys(("a.env", ".env.enc", "b.env", "c.env.enc"), "OTHER=1") | {first: "W=one", later: "V=${W}-two"}
    files = {path: encrypted(text).decode() if path.endswith(".enc") else text for path, text in files.items()}
    settings = "variables: [a.env, .env.enc, b.env, c.env.enc]"
    assert environment_of(files | {".stackd.yaml": settings, SHOP: USES}) == ("V=one-two",)


def test_a_stack_that_uses_no_value_is_as_without_the_files():
    files = {".stackd.yaml": "variables: [a.env, s.env.enc]", "a.env": "W=${UNSET}", "s.env.enc": SECRET, SHOP: app()}
    found = read(files)
    assert (found.stacks[0].spec, found.stacks[0].hazards, found.warnings) == (read({SHOP: app()}).stacks[0].spec, (), ())


def test_an_unset_variable_in_a_line_that_is_used_is_a_hazard():
    (stack,) = read({".stackd.yaml": "variables: a.env", "a.env": "V=${UNSET}", SHOP: USES}, daemon={"UNSET": "x"}).stacks
    assert [hazard.subject for hazard in stack.hazards] == ["UNSET"]


@pytest.mark.parametrize("name", ["s.env.enc", "s.env"])
@pytest.mark.parametrize("key", ["variables: NAME", "folders: {apps: {variables: NAME}}"])
def test_an_encrypted_file_is_not_for_several_environments(key, name):
    files = {name: SECRET, SHOP: USES}
    settings = key.replace("NAME", name) + "\nenvironments:\n  staging: {}\n"
    assert environment_of(files | {".stackd.yaml": settings}, "staging") == ("V=secret",)
    (error,) = read(files | {".stackd.yaml": settings + "  production: {}\n"}, "staging").all_errors
    assert (error.code, error.position.file, error.position.line) == ("environment.variables", ".stackd.yaml", 1)


def test_an_environment_gets_only_its_own_encrypted_file():
    settings = "environments: {staging: {variables: a.env.enc}, production: {variables: b.env.enc}}"
    found = read({".stackd.yaml": settings, "a.env.enc": SECRET, "b.env.enc": SECRET, SHOP: USES}, "staging")
    assert ([file.path for file in found.stacks[0].spec.variable_files], found.warnings) == (["a.env.enc"], ())


@pytest.mark.parametrize(
    ("name", "text", "code", "file"),
    [
        ("a.env", None, "spec.file.missing", ".stackd.yaml"),
        ("a.env", "V='open", "spec.env_file.bad", "a.env"),
        ("a.env.enc", "V=plain", "spec.env_file.bad", ".stackd.yaml"),
    ],
)
def test_a_bad_file_stops_only_the_stacks_that_have_it(name, text, code, file):
    files = {".stackd.yaml": f"folders: {{apps: {{variables: {name}}}}}", SHOP: app(), "apps/b/compose.yaml": app()}
    found = read(files | {"blog.yaml": app()} | ({name: text} if text else {}))
    assert [(error.code, error.position.file) for error in found.all_errors] == [(code, file)]
    assert [stack.spec.name for stack in found.stacks] == ["blog"]


@pytest.mark.parametrize("text", ["variables: [../a.env]", "variables: /a.env", "stacks: {shop: {variables: [a.env]}}"])
def test_paths_outside_the_source_and_lists_for_one_stack_are_refused(text):
    with pytest.raises(SpecErrors, match="variables"):
        read_settings(text.encode())


def test_a_file_is_read_and_parsed_once_for_all_stacks():
    text = "V=read-and-parsed-once"
    files = {".stackd.yaml": "variables: a.env", "a.env": text} | {f"app{number}.yaml": USES for number in range(5)}
    reading = mock.patch.object(TextBlobs, "read", autospec=True, side_effect=TextBlobs.read)
    with reading as reads, mock.patch.object(dotenv, "parse", wraps=dotenv.parse) as parses:
        assert len(read(files).stacks) == 5
    assert ([call.args[1] for call in reads.call_args_list].count(text), parses.call_count) == (1, 1)


@pytest.mark.parametrize("kind", ["git", "directory"])
def test_an_edit_reloads_the_stacks_that_have_the_file(kind, tmp_path):
    reader = StackReader({})
    files = {".stackd.yaml": "folders: {apps: {variables: a.env}}", SHOP: USES, "blog.yaml": app()}

    def after(value):
        write(tmp_path, files | {"a.env": f"V={value}"})
        return reader.read(text_tree(files | {"a.env": f"V={value}"}) if kind == "git" else DirectoryTree(tmp_path), "ops")

    first, second = after("1"), after("2")
    assert [started(found.stacks[0].spec).env for found in (first, second)] == [("V=1",), ("V=2",)]
    assert first.digest != second.digest
    assert ("a.env" in reader.inputs()[SHOP], "a.env" in reader.inputs()["blog.yaml"]) == (True, False)
    assert kind == "directory" or first.stacks[1] is second.stacks[1]


OTHER_SECRET = encrypted("V=other\n").decode()
UNRELATED = {SHOP: app(more="environment: {W: '${W:-none}'}")}


@pytest.mark.parametrize(
    ("stack", "before", "after", "is_loaded_again"),
    [
        (UNRELATED, "V=1\nW=1", "V=2\nW=1", False),
        (UNRELATED, "V=1", "# a comment\nV=2", False),
        (UNRELATED, SECRET, OTHER_SECRET, False),
        (UNRELATED, "V=1", "V=1\nW=1", True),
        (UNRELATED, "V=1\nW=1", "V=1", True),
        (UNRELATED, "V=1\nW=${V}", "V=2\nW=${V}", True),
        (UNRELATED, "V=1\nW=", "V=1\nW=${UNSET}", True),
        (UNRELATED, "V=1", "V=${MISSING:?}", True),
        (UNRELATED, "V=${MISSING:?}", "V=1", True),
        (UNRELATED | {"apps/shop/.env": "W=${V}"}, "V=1", "V=2", True),
        ({SHOP: "include: [part.yaml]", "apps/shop/part.yaml": USES}, "V=1", "V=2", True),
        ({SHOP: app(more="environment: [V]")}, "V=1", "V=2", True),
        ({SHOP: USES}, SECRET, OTHER_SECRET, True),
    ],
    ids=lambda _: "",
)
def test_an_edit_reloads_only_the_stacks_that_it_concerns(stack, before, after, is_loaded_again):
    name = "a.env.enc" if before == SECRET else "a.env"
    files = stack | {".stackd.yaml": f"variables: {name}"}
    reader = StackReader({})
    reader.read(text_tree(files | {name: before}), "ops")
    with mock.patch("stackd.gitops.reader.load_stack", wraps=load_stack) as loads:
        kept = reader.read(text_tree(files | {name: after}), "ops")
    assert loads.called == is_loaded_again

    def content(found):
        stacks = [(one.spec, one.hazards, one.shared_files) for one in found.stacks]
        return found.digest, found.all_errors, found.warnings, stacks

    assert content(kept) == content(read(files | {name: after}))
