"""In a checkout, commands find their source, stack and files, and say which commits the source lacks."""

import re
import subprocess
from pathlib import Path

import pytest

from stackd.api.control.logs import LOGS
from stackd.cli.checkout_defaults import deployed_folder
from stackd.cli.checkout_sources import sources_here, stacks_here
from tests.support.builders.sources import Repository
from tests.support.builders.variables import IDENTITY, RECIPIENT, encrypted
from tests.support.fakes.control_service import a_service, a_source, a_stack, a_status

pytestmark = pytest.mark.needs("git")

SHOP = """
services:
  db:
    image: postgres:17
    environment: {POSTGRES_PASSWORD: "${DB_PASSWORD}"}
    volumes: ["data:/var/lib/postgresql/data"]
volumes: {data: {}}
"""


@pytest.fixture
def checkout(tmp_path, monkeypatch):
    """Return a checkout whose only commit is pushed."""
    checkout = Repository(tmp_path / "shop")
    checkout.git("init", "--quiet", "--bare", "../shop.git")
    checkout.git("remote", "add", "origin", str(tmp_path / "shop.git"))
    checkout.first = checkout.commit({"compose.yaml": "services: {web: {image: 'web:1'}}", "app/main.py": ""})
    checkout.git("push", "--quiet", "origin", "main")
    monkeypatch.chdir(checkout.path)
    return checkout


def source_of(checkout, **fields):
    return a_source(**{"location": f"{checkout.path}.git", "path": "", "seen": checkout.first, "stacks": ("shop",)} | fields)


@pytest.mark.parametrize("ref", ["main", ""])
@pytest.mark.parametrize("branch", ["main", "search"])
def test_unpushed_commit_is_named_until_the_hint_is_run(stackd, checkout, ref, branch):
    stackd.control.state = a_status(sources=(source_of(checkout, ref=ref),))
    assert stackd("status").err == ""
    checkout.git("switch", "--quiet", "-C", branch)
    checkout.commit({"app/main.py": "1"}, "Add the search")
    if branch != "main":
        checkout.git("push", "--quiet", "origin", branch)
    for command in ("sync", "status"):
        ended = stackd(command)
        assert ended.code == 0
        assert re.match(r'warning: source main lacks 1 commit of this checkout, up to \w+ "Add the search"', ended.err)
    subprocess.run(re.search("`(.*)`", ended.err)[1], shell=True, check=True, capture_output=True)
    assert stackd("status").err == ""


def test_nothing_is_said_of_sources_that_need_no_push(stackd, checkout):
    newer = checkout.commit({})
    others = (
        source_of(checkout, seen=newer),
        source_of(checkout, ref="v*", tag="v1"),
        source_of(checkout, after="staging"),
        source_of(checkout, preview_of="main"),
        a_source(),
    )
    for source in others:
        stackd.control.state = a_status(sources=(source,))
        assert stackd("status").err == ""


def test_branch_of_staging_is_not_compared_with_production(stackd, checkout):
    checkout.git("switch", "--quiet", "-c", "staging")
    checkout.commit({})
    checkout.git("push", "--quiet", "origin", "staging")
    stackd.control.state = a_status(sources=(source_of(checkout), source_of(checkout, name="staging", ref="staging")))
    assert stackd("status").err == ""


def test_innermost_source_is_meant(checkout, monkeypatch):
    sources = [a_source(), source_of(checkout, name="a", path="app"), source_of(checkout, name="b", path="b", stacks=("b",))]
    assert stacks_here(sources) == ["b", "shop"]
    with pytest.raises(Exception, match="name one of app, b"):
        deployed_folder(checkout.path, sources)
    monkeypatch.chdir("app")
    assert [source.name for source in sources_here(sources)] == ["a"]
    assert deployed_folder(checkout.path, sources) == "."


def test_logs_takes_the_stack_of_the_checkout(stackd, checkout, monkeypatch):
    asked = []
    stackd.control.state = a_status(sources=(source_of(checkout),), stacks=(a_stack(), a_stack(name="blog")))
    stackd.control.service_list = (a_service(), a_service(name="blog_web", stack="blog"))
    stackd.control.handlers[LOGS] = lambda request: asked.append(request.name) or iter(())
    assert stackd("logs").code == 0
    assert asked == ["shop"]
    monkeypatch.chdir("..")
    assert "name a stack" in stackd("logs").err


def test_validate_needs_a_path_only_outside_a_checkout(stackd, checkout, monkeypatch):
    monkeypatch.chdir("app")
    assert "1 file, no errors" in stackd("validate").out
    assert "no stack files specified" in stackd("apply", "--dry-run").err
    monkeypatch.chdir(checkout.path.parent)
    assert "no stack files specified" in stackd("validate").err


def test_guessed_deploy_leads_to_a_push(stackd, checkout):
    checkout.commit({".stackd.yaml": "build: true"})
    assert "`git push`" in stackd("deploy").err


@pytest.fixture
def edit(stackd, checkout):
    """Return a function that runs `secret edit` with a sed script as the editor, and returns the messages."""
    checkout.commit({"compose.yaml": SHOP, ".sops.yaml": f"creation_rules: [{{age: {RECIPIENT}}}]"})
    Path(".env.enc").write_bytes(encrypted("DB_PASSWORD=hunter1\nOTHER=a1\n"))

    def edit(script, *arguments):
        stackd.environment |= {"SOPS_AGE_KEY": IDENTITY, "EDITOR": f"sed -i {script}"}
        return stackd("secret", "edit", *arguments).err

    return edit


def test_secret_edit_takes_the_only_file_that_fits(edit):
    assert ".env.enc: saved" in edit("s/a1/a2/")
    Path(".env.staging.enc").write_bytes(encrypted("OTHER=a1\n"))
    assert "one of .env.enc, .env.staging.enc" in edit("s/a1/a2/")
    assert ".env.staging.enc: saved" in edit("s/a1/a2/", "--environment", "staging")


def test_secret_edit_of_a_plain_file_names_the_encrypted_one(edit):
    Path(".env").write_text("OTHER=1\n")
    said = edit("s/1/2/", ".env")
    assert "secret.file.plain" in said
    assert "`stackd secret edit .env.enc`" in said


@pytest.mark.parametrize("uses_env_file", [False, True])
def test_secret_edit_warns_only_if_an_initial_password_changes(edit, uses_env_file):
    name = ".env.enc"
    if uses_env_file:
        name = "db.env.enc"
        Path("compose.yaml").write_text(re.sub("environment: .*", "env_file: db.env", SHOP))
        Path(name).write_bytes(encrypted("POSTGRES_PASSWORD=hunter1\nOTHER=a1\n"))
    assert "password" not in edit("s/a1/a2/", name)
    said = edit("s/hunter1/hunter2/", name)
    assert "POSTGRES_PASSWORD of shop_db changes" in said
    assert "hunter" not in said


@pytest.mark.parametrize("is_its_source", [True, False])
def test_status_fetches_nothing_into_a_partial_clone(stackd, checkout, tmp_path, monkeypatch, is_its_source):
    checkout.git("-C", "../shop.git", "config", "uploadpack.allowFilter", "true")
    checkout.git("clone", "--quiet", "--filter=blob:none", "--branch=main", f"file://{checkout.path}.git", "../partial")
    checkout.git("-C", "../partial", "config", "remote.origin.uploadpack", f"touch {tmp_path}/asked; git-upload-pack")
    checkout.git("-C", "../partial", "update-ref", "refs/remotes/origin/next", "HEAD")
    checkout.git("-C", "../partial", "update-ref", "--no-deref", "-d", "refs/remotes/origin/HEAD")
    monkeypatch.chdir("../partial")
    location = f"file://{checkout.path}.git" if is_its_source else "https://git.example.org/blog.git"
    stackd.control.state = a_status(sources=(source_of(checkout, location=location, ref="", seen="a" * 40),))
    assert stackd("status").err == ""
    assert not (tmp_path / "asked").exists()


def test_status_works_in_a_checkout_where_git_may_not_be_run(stackd, checkout, tmp_path, monkeypatch):
    (tmp_path / "git").touch()
    monkeypatch.setenv("PATH", str(tmp_path))
    stackd.control.state = a_status(sources=(source_of(checkout),))
    assert stackd("status").code == 0
