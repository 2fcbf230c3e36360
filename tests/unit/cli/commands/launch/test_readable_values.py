"""Tests that `stackd launch` commits no readable value without consent. The truth is what git gets."""

import re
import subprocess
from pathlib import Path
from types import SimpleNamespace

import click
import pytest

from stackd.base.errors import Refused
from stackd.cli.commands.launch import keys, workflow
from stackd.engine.state.model.cluster_file import RECOVERY
from stackd.security.sops.file import encrypt
from stackd.security.sops.metadata import EncryptionRules
from tests.support.builders.sources import write
from tests.support.builders.variables import IDENTITY, NOW, RECIPIENT, decrypted, encrypted
from tests.support.stack_files.untidy_shop import COMPOSE, FILES, PRODUCTION
from tests.unit.cli.commands.launch.conftest import ADDRESS, ANSWERS

pytestmark = [pytest.mark.slow, pytest.mark.needs("git")]

FILE = ".env.production.enc"
TOKEN = "ghp_planted0planted0"
MANIFESTS_ONLY = "^(data|stringData)$"


@pytest.fixture
def build_with(shop, tmp_path):
    """Make these lines production's, and their variables the arguments of the build."""

    def prepare(*lines, files=None):
        names = ", ".join(dict.fromkeys(line.partition("=")[0] for line in lines))
        shop.commit({"compose.yaml": COMPOSE.replace("build: .", f"build: {{context: ., args: [{names}]}}"), **(files or {})})
        write(tmp_path, {"live.env": PRODUCTION + "".join(f"{line}\n" for line in lines)})

    return prepare


@pytest.fixture
def commit(launch, stackd, shop, monkeypatch):
    """Launch up to the commit, for a cluster whose key the test has."""
    shop.commit({".sops.yaml": f"creation_rules: [{{age: {RECIPIENT}, encrypted_regex: '{MANIFESTS_ONLY}'}}]"})

    def only_commit(deployment):
        workflow._show_commit(deployment.session, deployment.draft)
        key = SimpleNamespace(recipient=RECIPIENT)
        deployment.session.target.facts = SimpleNamespace(id="cluster", keys={"": [key], RECOVERY: [key]})
        deployment._commit()
        raise Refused("cli.declined", "the test ends here")

    def run(*arguments):
        with monkeypatch.context() as patch:
            patch.setattr(workflow, "_deploy", only_commit)
            return stackd("launch", "--server", ADDRESS, "--yes", *ANSWERS, *arguments)

    return run


@pytest.fixture
def old_key(tmp_path):
    """Return the options with which a new server takes over the test's encrypted files."""
    write(tmp_path, {"key.txt": IDENTITY})
    return "--recovery-key", str(tmp_path / "key.txt"), "--answer", "empty-data=ignore"


def unsettled(done):
    assert "planted" not in done.out + done.err
    found = re.search("until this is settled: (.*)", done.err)
    return found[1].replace("readable:", "").split(", ") if found else []


def test_build_tokens_stop_a_script_whatever_their_names(launch, build_with):
    build_with(f"GITHUB_PAT={TOKEN}", """AUTH='{"password":"planted"}'""", "INDEX=https://planted@example.org/simple")
    done = launch("--yes", *ANSWERS)
    assert unsettled(done) == ["GITHUB_PAT", "AUTH", "INDEX"]
    assert "--answer readable:GITHUB_PAT=ignore" in done.err
    assert "build.secrets" in done.err
    assert unsettled(launch("--yes", *ANSWERS, "--answer", "readable:AUTH=ignore")) == ["GITHUB_PAT", "INDEX"]


def test_password_stops_a_script_whatever_its_form(launch, build_with):
    build_with("DB_PASSWORD=48213", "ADMIN_PW=19.04.1987", "API_TOKEN=horse.io", "TOKEN_TTL=3600", "SMTP_PASSWORD=")
    assert unsettled(launch("--yes", *ANSWERS)) == ["DB_PASSWORD", "ADMIN_PW", "API_TOKEN"]


def test_text_that_the_file_shows_counts_and_not_the_value_that_a_program_gets(launch, build_with):
    build_with("DEFAULT=${WEB_PORT:-planted}", "LITERAL='$planted'", "SAME=${WEB_PORT}")
    assert unsettled(launch("--yes", *ANSWERS)) == ["DEFAULT", "LITERAL"]


def test_what_git_shows_for_another_variable_is_not_public(launch, build_with):
    example = {".env.example": "THEME=dark\nUSER=store\n", "Dockerfile": FILES["Dockerfile"] + 'ARG TITLE="My shop"\n'}
    build_with("THEME=dark", "TITLE='My shop'", "CACHE_HOST=db", "PASSWORD=store", "OTHER=db", files=example)
    assert unsettled(launch("--yes", *ANSWERS)) == ["PASSWORD", "OTHER"]


@pytest.mark.parametrize(("files", "expected"), [({}, ["PUBLIC_MAP"]), ({"package.json": "{}"}, [])])
def test_prefix_for_browsers_counts_only_with_a_bundler(launch, build_with, files, expected):
    build_with("PUBLIC_MAP=pk.a1B2c3D4", files=files)
    assert unsettled(launch("--dry-run", *ANSWERS)) == expected


def test_name_that_is_listed_for_a_build_is_accepted(launch, tmp_path):
    write(tmp_path, {"live.env": f"{PRODUCTION}THEME=dark\n"})
    assert "+THEME=dark" in launch("--dry-run", *ANSWERS, "--answer", "web.build:.env=THEME").out


def test_secret_that_another_env_file_copies_into_the_overlay_stops_the_launch(launch, shop, tmp_path):
    dockerfile = FILES["Dockerfile"] + "ARG VITE_KEY\nRUN npm run build\n"
    compose = "services: {web: {build: ui, env_file: ui/.env, ports: ['80:8000']}}\n"
    shop.commit({"compose.yaml": compose, "ui/Dockerfile": dockerfile})
    write(tmp_path, {"live.env": f"PAT={TOKEN}\nVITE_KEY=$PAT\n"})
    assert unsettled(launch("--yes", *ANSWERS[:2], *ANSWERS[4:])) == ["PAT"]


@pytest.mark.parametrize(("replies", "is_accepted"), [([""], False), (["1", ""], True)])
def test_terminal_asks_and_enter_refuses(launch, build_with, monkeypatch, replies, is_accepted):
    build_with("THEME=dark")
    left = ["none", "none", "none", "", *replies]  # for the override file, the migration, the backup and the proposals
    monkeypatch.setattr(workflow, "will_ask", lambda *_, **__: True)
    monkeypatch.setattr(click, "confirm", lambda *_, **__: False)
    monkeypatch.setattr(click, "prompt", lambda *_, **__: left.pop(0))
    done = launch("--dry-run", *ANSWERS)
    assert (left, "+THEME=dark" in done.out, done.code == 0) == ([], is_accepted, is_accepted)


def test_build_secret_stays_encrypted_and_is_asked_for(launch, shop, tmp_path):
    web = "{build: {context: ., secrets: [pat]}, ports: ['80:8000']}"
    files = {"compose.yaml": f"services: {{web: {web}}}\nsecrets: {{pat: {{environment: PAT}}}}\n", ".dockerignore": ".env\n"}
    shop.commit(files)
    write(tmp_path, {"live.env": f"PAT={TOKEN}\n"})
    assert "--env-file .env=FILE" in launch("--yes", *ANSWERS[:2]).err
    assert "+(encrypted values: 1)" in launch("--dry-run", *ANSWERS[:2], *ANSWERS[4:]).out


def test_commit_shows_what_the_diff_says_whatever_the_rule_of_sops(commit, build_with, shop):
    build_with("TAG=1.2 # was planted", "QUOTED='a # b' # planted", "EMPTY=")
    shown = commit("--show-all", "--answer", "readable:QUOTED=ignore").out
    stored = shop.git("show", f"HEAD:{FILE}")
    lines = [line for line in stored.splitlines() if line and not line.startswith(("sops_", "#ENC["))]
    lines = {re.sub(r"ENC\[.*", "(encrypted)", f"+{line}") for line in lines}
    readable = {"+WEB_PORT=80", "+TAG=1.2", "+QUOTED='a # b'"}
    assert lines == {"+API_KEY=(encrypted)", "+DB_HOST=(encrypted)", "+EMPTY=", *readable}
    assert set(shown.partition(f"+++ {FILE}\n")[2].splitlines()) == {"+(encrypted values: 2)", *readable}
    assert b"# was planted" in decrypted(stored.encode(), FILE)


def test_file_that_differs_from_the_reviewed_one_is_not_written(commit, shop, monkeypatch):
    monkeypatch.setattr(keys, "encrypt_variables", lambda *_: encrypted(PRODUCTION, "API_KEY"))
    assert "would leave API_KEY readable" in commit().err
    assert shop.git("status", "--short") == ""
    assert not (shop.path / FILE).exists()


def with_rule_for_manifests(text):
    return encrypt(text.encode(), FILE, [RECIPIENT], NOW, EncryptionRules(encrypted_regex=MANIFESTS_ONLY))


@pytest.mark.parametrize(
    ("data", "expected"),
    [
        (encrypted(f"PAT={TOKEN}\nWEB_PORT=80\n", "PAT", "WEB_PORT"), ["PAT"]),
        (with_rule_for_manifests("# planted\nWEB_PORT=80\n"), [FILE]),
        (b"PAT=planted\n", [FILE]),
    ],
    ids=["plain name", "comment", "not encrypted"],
)
def test_file_of_an_earlier_run_is_reviewed(launch, shop, data, expected):
    (shop.path / FILE).write_bytes(data)
    assert unsettled(launch("--yes", *ANSWERS[:4])) == expected


def test_diff_shows_the_readable_values_of_a_kept_file(launch, shop, old_key):
    (shop.path / FILE).write_bytes(encrypted(PRODUCTION, "WEB_PORT"))
    assert {"+WEB_PORT=80", "+(encrypted values: 2)"} <= set(launch("--dry-run", *ANSWERS[:4], *old_key).out.splitlines())


def test_commit_of_an_earlier_run_is_reviewed_until_it_is_pushed(commit, launch, build_with, shop, old_key):
    build_with(f"PAT={TOKEN}")
    commit("--answer", "readable:PAT=ignore")
    assert unsettled(launch("--yes", *old_key)) == ["PAT"]
    assert launch("--dry-run", *old_key, "--answer", "readable:PAT=ignore").code == 0
    shop.git("push", "origin", "HEAD")
    assert launch("--dry-run", *old_key).code == 0


def test_command_on_the_upgrade_page_finds_what_earlier_launches_left_readable(shop):
    page = (Path(__file__).parents[5] / "docs/operations/upgrade.md").read_text()
    (command,) = re.findall(r"(?m)^ *(git log .*\.enc.*)", page)
    versions = [
        (FILE, encrypted(f"PAT={TOKEN}\nAPI_KEY=hidden\n# hidden\n", "PAT")),
        ("ui/db.production.env.enc", with_rule_for_manifests("# old\nKEY=planted\n")),
        (FILE, encrypted("PAT=hidden\n")),
    ]
    for path, data in versions:
        write(shop.path, {path: data.decode()})
        shop.git("add", "--force", path)
        shop.git("commit", "-m", "Deploy with stackd")
    found = subprocess.check_output(command, shell=True, cwd=shop.path / "www", text=True).splitlines()
    assert [line for line in found if not line.startswith("+++")] == ["+# old", "+KEY=planted", f"+PAT={TOKEN}"]
    assert "+++ b/ui/db.production.env.enc" in found
