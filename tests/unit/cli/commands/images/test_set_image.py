"""`stackd image set`, on real files and git repositories."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path

import pytest

from tests.support.builders.variables import decrypted, encrypted

pytestmark = pytest.mark.slow

WEB = "services:\n  web:\n    image: %s\n"
TWO = "services:\n  web: {image: 'shop/web:1'}\n  api: {image: 'shop/api:1'}\n"


@pytest.fixture(autouse=True)
def workplace(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("GIT_CONFIG_GLOBAL", "/dev/null")


def write(files, encode=str.encode):
    for name, text in files.items():
        Path("shop", name).parent.mkdir(parents=True, exist_ok=True)
        Path("shop", name).write_bytes(encode(text))


def contents():
    return {str(path.relative_to("shop")): path.read_bytes() for path in Path("shop").rglob("*") if path.is_file()}


LAYOUTS = {  # § marks each place that must change
    "comment": {"stack.yaml": "# é 😀 shop/web:1\n" + WEB % "shop/web:§   # was shop/web:1"},
    "flow": {"stack.yaml": 'services: {a: {labels: {x: "😀"}, image: shop/web:§}, b: {image: "docker.io/shop/web:§"}}'},
    "folded": {"stack.yaml": WEB % ">-\n      shop/web:§\n  db: {image: 'shop/web-db:1'}"},
    "anchor": {"stack.yaml": "x-app: &app\n  image: &i shop/web:§\nservices:\n  a: {<<: *app}\n  b: {image: *i}\n"},
    "profile": {"stack.yaml": WEB % "shop/web:§\n    profiles: [debug]"},
    "overlay": {"stack.yaml": WEB % "shop/web:§", "stack.staging.yaml": WEB % "shop/web:§"},
    "extends": {"stack.yaml": "services: {a: {extends: {file: lib/a.yaml, service: web}}}", "lib/a.yaml": WEB % "shop/web:§"},
    "include": {"stack.yaml": "include: [lib/a.yaml]", "lib/a.yaml": WEB % "shop/web:$TAG", "lib/.env": "TAG=§"},
    "variable": {"stack.yaml": WEB % "${R}/web:${TAG:?set it}", ".env": "TAG=0\nR=shop\nexport TAG='§' # 1\nMY_TAG=1\n"},
    "whole": {"stack.yaml": WEB % "$I", ".env": "I=shop/web:§", ".env.staging": "I=shop/web:§", ".env.example": "I=shop/web:1"},
    "default": {"stack.yaml": WEB % "shop/web:${TAG:-§}"},
    "own key": {"stack.yaml": WEB % "&i shop/web:§\n    environment: {A: *i}"},
    "own config": {"stack.yaml": WEB % "shop/web:$T\n    configs: [c]\nconfigs: {c: {file: .env}}", ".env": "T=§"},
    "required": {"stack.yaml": WEB % "shop/web:§\n    hostname: ${NUMBER:?}"},
}
ENCODINGS = {
    "plain": str.encode,
    "windows": lambda text: text.replace("\n", "\r\n").encode("utf-8-sig"),
    "utf-16": lambda text: text.encode("utf-16"),
}


@pytest.mark.parametrize("encoding", ENCODINGS)
@pytest.mark.parametrize("layout", LAYOUTS)
def test_only_the_tag_changes_wherever_it_is_written(stackd, layout, encoding):
    files, encode = LAYOUTS[layout], ENCODINGS[encoding]
    write(files, lambda text: encode(text.replace("§", "1")))
    stackd.environment["TAG"] = "21"
    for tag in ("21", "1"):
        result = stackd("image", "set", "-f", "shop", f"shop/web:{tag}")
        assert result.code == 0, result.err
        assert contents() == {name: encode(text.replace("§", tag)) for name, text in files.items()}


@pytest.mark.parametrize(
    ("files", "options", "reason"),
    [
        ({"stack.yaml": WEB % "shop/webb:1"}, (), 'did you mean "shop/webb"'),
        ({"stack.yaml": TWO}, ("--service", "web", "--service", "api"), 'no service named "api"'),
        ({"stack.yaml": TWO}, ("--environment", "nope"), "unknown environment"),
        ({"stack.yaml": WEB % "${R}/web:1"}, (), "shop_web: ${R}/web:1 needs R"),
        ({"stack.yaml": WEB % "&i shop/web:1\n  job: {image: *i}"}, ("--service", "web"), "change services.job.image"),
        ({"stack.yaml": WEB % "shop/web:$T\n  db: {image: 'db:$T'}", ".env": "T=1"}, ("--service", "web"), "db.image"),
        ({"stack.yaml": WEB % "shop/web:$T\n  db: {image: db, env_file: .env}", ".env": "T=1"}, (), "services.db.environment"),
        ({"stack.yaml": TWO, ".env.staging": ""}, ("--environment", "staging"), "outside staging"),
        ({"stack.yaml": WEB % "shop/web:${A:-${B:-1}}"}, (), "nested"),
        ({"stack.yaml": WEB % "shop/web:v$T", ".env": "T=1"}, (), "no value of T"),
        ({"stack.yaml": WEB % "shop/web:1\n  job: {image: 'shop/web:${T:?}'}"}, (), "image of shop_job"),
        (
            {"stack.yaml": "services: {web: {image: 'shop/web:1', build: .}}", ".stackd.yaml": "build: true"},
            (),
            "source builds it",
        ),
        ({"stack.yaml": "services: ["}, (), "invalid YAML"),
    ],
)
def test_refused_edit_says_why_and_writes_nothing(stackd, files, options, reason):
    write(files)
    before = contents()
    result = stackd("image", "set", "-f", "shop", "shop/web:2", *options)
    assert (result.code, contents()) == (1, before)
    assert reason in result.err


def test_one_environment_is_changed_in_its_own_file_which_keeps_its_mode_and_symlink(stackd):
    write({"stack.yaml": WEB % "shop/web:$T", ".env": "T=1", "tags": "T=1"})
    Path("shop/.env.staging").symlink_to("tags")
    Path("shop/tags").chmod(0o640)
    result = stackd("image", "set", "-f", "shop", "shop/web:2", "--environment", "staging", "-o", "json")
    assert [(one["service"], one["file"]) for one in json.loads(result.out)["items"]] == [("shop_web", "shop/.env.staging")]
    assert (contents()[".env"], contents()["tags"], Path("shop/tags").stat().st_mode & 0o777) == (b"T=1", b"T=2", 0o640)


SHARED = WEB % "shop/web:$T\n    env_file: .env\n  api: {image: 'shop/api:${T}-slim', labels: {version: $T}}"


def test_images_that_share_a_version_variable_change_together_and_are_listed(stackd):
    write({"stack.yaml": SHARED, ".env": "T=1"})
    assert stackd("image", "set", "-f", "shop", "shop/web:2").out.splitlines() == [
        "shop/.env: shop_api: shop/api:1-slim -> shop/api:2-slim",
        "shop/.env: shop_web: shop/web:1 -> shop/web:2",
    ]


def test_digest_never_reaches_another_repository_through_a_shared_variable(stackd):
    write({"stack.yaml": SHARED.replace("-slim", ""), ".env": "T=1"})
    result = stackd("image", "set", "-f", "shop", "--allow-side-effects", f"shop/web:2@sha256:{'a' * 64}")
    assert ("would give shop_api the image" in result.err, contents()[".env"]) == (True, b"T=1")


def test_effects_on_other_services_are_all_listed_and_can_be_accepted(stackd):
    write({"stack.yaml": SHARED + "  db: {image: db, env_file: .env, hostname: db$T}", ".env": "T=1"})
    keys = ["services.db.environment.T", "services.db.hostname"]
    refused = stackd("image", "set", "-f", "shop", "shop/web:2")
    assert (refused.code, contents()[".env"]) == (1, b"T=1")
    assert all(text in refused.err for text in (*keys, "--allow-side-effects"))
    result = stackd("image", "set", "-f", "shop", "shop/web:2", "--allow-side-effects", "-o", "json")
    assert ([one["key"] for one in json.loads(result.out)["side_effects"]], contents()[".env"]) == (keys, b"T=2")


def test_every_image_that_cannot_be_read_is_named(stackd):
    images = {"a": "${R}/web:1", "b": "${R}web:1", "c": "${I:?}", "d": "${R:-library}/db:1"}
    services = "".join(f"  {name}: {{image: '{image}'}}\n" for name, image in images.items())
    write({"stack.yaml": WEB % "shop/web:1" + services + "include: [gone.yaml]"})
    result = stackd("image", "set", "-f", "shop", "shop/web:2", "-o", "json")
    assert [one["service"] for one in json.loads(result.out)["unread"]] == ["a", "b", "c", ""]
    assert "warning: cannot read the image of shop_a: ${R}/web:1 needs R" in result.err
    assert "gone.yaml" in result.err


def test_huge_variables_file_is_refused_without_reading_it_whole(stackd):
    write({"stack.yaml": TWO})
    with open("shop/.env", "wb") as file:
        file.truncate(2**40)
    result = stackd("image", "set", "-f", "shop", "shop/web:2")
    assert (result.code, "is larger than" in result.err) == (1, True)


def git(folder, *arguments):
    command = ["git", "-C", folder, "-c", "user.name=t", "-c", "user.email=t@example.org", *arguments]
    return subprocess.run(command, check=True, capture_output=True, text=True).stdout.strip()


def hook(path, script):
    Path(path).parent.mkdir(exist_ok=True)
    Path(path).write_text(f"#!/bin/sh\nunset GIT_DIR GIT_LITERAL_PATHSPECS\n{script}\n")
    Path(path).chmod(0o755)


@pytest.fixture
def push(stackd, tmp_path):
    """Create the repository `origin` with the checkouts `shop` and `job`, which is shallow."""
    git(".", "init", "--bare", "-b", "main", "origin")
    git(".", "clone", "origin", "shop")
    write({"stack.yaml": TWO, "notes": ""})
    git("shop", "add", ".")
    git("shop", "commit", "-m", "first")
    git("shop", "push", "origin", "HEAD:main")
    git(".", "clone", "--depth=1", f"file://{tmp_path}/origin", "job")
    return lambda folder, *arguments: stackd("image", "set", "-f", folder, "--commit", "--push", *arguments)


def test_push_that_loses_a_race_repeats_the_edit_and_leaves_other_files_alone(stackd, push):
    assert stackd("image", "set", "-f", "shop", "--commit", "shop/api:2").code == 0
    hook("job/.git/hooks/pre-push", "git -C ../shop push -q origin HEAD:main")
    Path("job/notes").write_text("staged")
    git("job", "add", "notes")
    result = push("job", "shop/web:2")
    assert (result.code, "Another push came first" in result.err) == (0, True)
    assert git("origin", "show", "main:stack.yaml") == TWO.replace(":1", ":2").strip()
    assert git("origin", "log", "--format=%s").splitlines() == ["Deploy shop/web:2", "Deploy shop/api:2", "first"]
    assert git("job", "status", "--porcelain") == "M  notes"
    assert json.loads(push("shop", "shop/web:2", "-o", "json").out)["commit"] == git("origin", "rev-parse", "main")


@pytest.mark.parametrize("path", ["origin/hooks/pre-receive", "job/.git/hooks/pre-commit"])
def test_rejected_commit_or_push_is_undone(push, path):
    hook(path, "echo protected >&2; exit 1")
    result = push("job", "shop/web:2")
    assert (result.code, "protected" in result.err) == (1, True)
    assert (git("job", "log", "--format=%s"), git("job", "status", "--porcelain")) == ("first", "")


def test_uncommitted_and_unpushed_work_is_neither_pushed_nor_taken_for_pushed(push):
    Path("job/stack.yaml").write_text(TWO.replace(":1", ":2"))
    for image in ("shop/web:2", "shop/web:3"):
        assert "uncommitted changes" in push("job", image).err
    git("job", "commit", "-am", "mine")
    assert "commits that are not on main" in push("job", "shop/web:3").err
    assert git("origin", "log", "--format=%s") == "first"


def test_detached_checkout_needs_a_branch(push):
    git("job", "checkout", "--detach")
    assert "--branch" in push("job", "shop/web:2").err
    assert push("job", "shop/web:2", "--branch", "main", "-m", "Ship it").code == 0
    assert git("origin", "log", "-1", "--format=%s") == "Ship it"


def test_branch_and_message_never_become_options_of_git(push):
    assert push("job", "shop/web:2", "--branch=--force", "--message=--amend").code == 0
    assert git("origin", "log", "--format=%s", "refs/heads/--force").splitlines() == ["--amend", "first"]


def push_empty_commit():
    git("shop", "commit", "--allow-empty", "-m", "later")
    git("shop", "push", "origin", "HEAD:main")
    return git("shop", "rev-parse", "HEAD")


@pytest.mark.parametrize("tag", ["{}", "20260102-{:.8}", "build{:.7}", "{:.7}20260102", "v1.2-3-g{:.9}-1767312000"])
def test_slow_pipeline_does_not_replace_the_build_of_a_later_commit(push, tag):
    older = tag.format(git("job", "rev-parse", "HEAD"))
    assert push("shop", f"shop/web:{tag.format(push_empty_commit())}").code == 0
    assert "built from a later commit" in push("job", f"shop/web:{older}").err
    assert push("shop", f"shop/web:{older}").code == 0


def test_reused_shallow_checkout_with_a_gap_in_its_history_can_push(push):
    push_empty_commit()
    push_empty_commit()
    git("job", "fetch", "--depth=1", "origin", "main")
    result = push("job", "shop/web:2")
    assert result.code == 0, result.err
    assert git("origin", "log", "--format=%s").splitlines() == ["Deploy shop/web:2", "later", "later", "first"]


@pytest.mark.parametrize("tracks", [True, False])
def test_branch_that_the_remote_lacks_is_created_for_a_pull_request(push, tracks):
    if not tracks:
        git("job", "update-ref", "-d", "refs/remotes/origin/main")
    assert "Created the branch deploy-2" in push("job", "shop/web:2", "--branch", "deploy-2").err
    assert push("shop", "shop/api:2", "--branch", "deploy-2").code == 0
    assert git("origin", "log", "--format=%s", "main..deploy-2").splitlines() == ["Deploy shop/api:2", "Deploy shop/web:2"]


def test_new_branch_publishes_no_other_commits_and_its_refusal_is_shown(push):
    git("shop", "commit", "--allow-empty", "-m", "mine")
    assert "commits that are not on the default branch" in push("shop", "shop/web:2", "--branch", "deploy-2").err
    hook("origin/hooks/pre-receive", "echo protected >&2; exit 1")
    assert "protected" in push("job", "shop/web:2", "--branch", "deploy-2").err
    assert git("origin", "branch") == "* main"


def test_plain_tag_in_an_encrypted_file_is_set_without_a_key(stackd):
    write({"stack.yaml": WEB % "shop/web:$TAG", ".env": "TAG=dev", ".env.enc": encrypted("TAG=1\nPW=x", "TAG").decode()})
    assert stackd("image", "set", "shop/web:2", "-f", "shop").code == 0
    assert decrypted(contents()[".env.enc"], ".env.enc") == b"TAG=2\nPW=x\n"
    assert contents()[".env"] == b"TAG=dev"
