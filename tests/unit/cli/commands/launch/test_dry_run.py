"""Tests what `stackd launch` decides and checks before it acts."""

import json

import click
import pytest

from stackd.cli.commands.launch import surroundings, workflow
from stackd.cli.commands.launch.checkout import Checkout
from tests.support.builders.sources import write
from tests.support.stack_files.untidy_shop import COMPOSE, FILES, PRODUCTION
from tests.unit.cli.commands.launch.conftest import ANSWERS, NewServer

pytestmark = [pytest.mark.slow, pytest.mark.needs("git")]


def test_dry_run_shows_the_files_and_the_steps_with_the_source_last(launch):
    done = launch("--dry-run", "-o", "json", *ANSWERS)
    report = json.loads(done.out)
    assert report["files"] == [".env.production.enc", "compose.stackd.yaml", ".dockerignore", ".gitignore", ".stackd.yaml"]
    assert report["steps"][0].startswith("start the daemon")
    assert report["steps"][-1].startswith("let the source shop")
    assert {"+(encrypted values: 2)", "+WEB_PORT=80", "+!/.env.production.enc"} <= set(done.err.splitlines())


def test_local_env_file_may_override_a_variable(launch, shop):
    write(shop.path, {".env.local": "WEB_PORT=8080\n"})
    done = launch("--dry-run", *ANSWERS[:4])
    assert done.code == 0, done.err
    assert "+WEB_PORT=8080" in done.out


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_values_may_come_from_a_windows_editor(launch, tmp_path, encoding):
    (tmp_path / "live.env").write_text(PRODUCTION, encoding=encoding, newline="\r\n")
    assert "+(encrypted values: 2)" in launch("--dry-run", *ANSWERS).out


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        (ANSWERS[:4], "--env-file .env=FILE"),
        ((*ANSWERS[:2], *ANSWERS[4:]), "--answer web.keep:/app=/app/www/uploads"),
        ((*ANSWERS, "--answer", "web.restrat=no"), 'did you mean "web.restart"'),
        ((*ANSWERS, "--domain", "good.example.org"), "settled: certificates\n"),
        ((*ANSWERS, "--domain", "bad.example.org", "--acme-email", "a@example.org"), "settled: dns:bad.example.org\n"),
        ((*ANSWERS, "--recovery-key", "key.txt"), "inside the repository"),
    ],
)
def test_script_stops_before_any_change(launch, arguments, expected):
    done = launch("--yes", *arguments)
    assert done.code != 0
    assert expected in done.err


def test_docker_without_buildx_stops_only_a_launch_that_builds(launch, shop, monkeypatch):
    monkeypatch.setattr(NewServer, "lacks_buildx", lambda _: True)
    assert "settled: buildx" in launch("--yes", *ANSWERS).err
    shop.commit({"compose.yaml": "services: {web: {image: 'web:1', ports: ['80:8000']}}\n"})
    done = launch("--dry-run", *ANSWERS[:2])
    assert done.code == 0, done.err
    assert "docker-buildx" not in done.out


def test_taken_web_port_stops_the_launch(launch, monkeypatch):
    monkeypatch.setattr(surroundings, "_is_open", lambda _, port: port == 443)
    assert "settled: port:443" in launch("--yes", *ANSWERS).err


@pytest.mark.parametrize(
    ("line", "expected"),
    [("labels: {a: $API_KEY}", "readable:API_KEY"), ("command: [run, $OTHER]", "OTHER"), ("pid: host", "web.access")],
)
def test_unsafe_compose_file_stops_the_launch(launch, shop, line, expected):
    shop.commit({"compose.yaml": COMPOSE.replace("build: .", f"build: .\n    {line}")})
    assert expected in launch("--yes", *ANSWERS).err


def test_uncommitted_compose_file_stops_the_launch(launch, shop):
    write(shop.path, {"compose.yaml": f"{COMPOSE}\n"})
    assert "compose.yaml has changes" in launch("--yes", *ANSWERS).err


def test_settings_of_an_import_are_continued_without_the_laptop_files(launch, stackd, shop):
    shop.commit({"compose.dev.yaml": FILES["compose.override.yaml"]})
    stackd("import", "repo", ".")
    done = launch("--dry-run", *ANSWERS)
    assert done.code == 0, done.err
    assert "Found compose.yaml with" in done.out


def test_existing_overlay_is_kept(launch, shop):
    write(shop.path, {"compose.stackd.yaml": "services: {web: {restart: always}}\n"})
    assert "+services: {web: {restart: always}}" in launch("--dry-run").out


def test_commit_leaves_other_staged_files_alone(shop):
    write(shop.path, {"mine": ""})
    shop.git("add", "mine")
    Checkout(shop.path).commit({".env.production.enc": b""})
    assert shop.git("show", "--name-only", "--format=") == ".env.production.enc"


@pytest.fixture
def stopped_after_typing(launch, stackd, monkeypatch):
    """Type a value, and press Ctrl-C at the next question."""

    def prompt(text, **_):
        if "Press Enter to edit" not in text:
            raise click.Abort

    stackd.environment["EDITOR"] = "sed -i /^API_KEY/aTYPED_KEY=live-key"
    with monkeypatch.context() as patch:
        patch.setattr(workflow, "will_ask", lambda *_, **__: True)
        patch.setattr(click, "prompt", prompt)
        assert launch().code != 0


@pytest.mark.usefixtures("stopped_after_typing")
def test_typed_values_outlive_a_stop_without_a_plain_copy(launch, tmp_path):
    assert "+(encrypted values: 3)" in launch("--dry-run", *ANSWERS[:4]).out
    assert "+(encrypted values: 2)" in launch("--dry-run", *ANSWERS).out
    assert [path.name for path in tmp_path.rglob("*") if path.is_file() and b"live-key" in path.read_bytes()] == ["live.env"]


@pytest.mark.usefixtures("stopped_after_typing")
def test_typed_values_without_their_key_are_asked_for_again(launch, tmp_path):
    next(tmp_path.rglob("launch-key.txt")).write_text("damaged")
    done = launch("--yes", *ANSWERS[:4])
    assert "cannot use the values that you typed" in done.out
    assert "--env-file .env=FILE" in done.err


def test_dry_run_needs_no_value_for_a_required_variable(launch, shop):
    shop.commit({"compose.yaml": COMPOSE.replace("DB_HOST: db", "SITE: '${SITE:?}'")})
    assert "+(encrypted values: 3)" in launch("--dry-run", *ANSWERS[:4]).out
    assert '"SITE" must be set' in launch("--yes", *ANSWERS).err


def test_variables_of_a_build_stay_readable_with_those_that_they_use(launch, shop, tmp_path):
    shop.commit({"Dockerfile": FILES["Dockerfile"] + "RUN npm run build\n"})
    write(tmp_path, {"live.env": PRODUCTION + 'SITE=shop.test\nVITE_TITLE="At ${SITE}"\n'})
    shown = set(launch("--dry-run", *ANSWERS).out.splitlines())
    assert {"+SITE=shop.test", '+VITE_TITLE="At ${SITE}"', "+(encrypted values: 2)"} <= shown
    assert "invalid answer" in launch("--yes", *ANSWERS, "--answer", "web.build:.env=TITEL").err
    write(tmp_path, {"live.env": PRODUCTION + "VITE_TITLE=$API_KEY\n"})
    assert "settled: readable:API_KEY" in launch("--yes", *ANSWERS).err


def test_example_and_settings_may_come_from_powershell(launch, shop):
    (shop.path / ".env.example").write_text(PRODUCTION, encoding="utf-16")
    (shop.path / ".stackd.yaml").write_text("prune_limit: 3\n", encoding="utf-16")
    shop.git("add", ".")
    shop.git("commit", "-m", "Save as UTF-16")
    done = launch("--dry-run", *ANSWERS)
    assert "API_KEY: the same passwords" in done.out
    assert " prune_limit: 3" in done.out.splitlines()


def test_mount_that_only_full_host_access_permits_is_called_root_access(launch, shop):
    exporter = {"exporter": {"image": "exporter:1", "volumes": ["/:/rootfs:ro", "/opt/keys:/keys:ro"]}}
    shop.commit({"compose.yaml": json.dumps({"services": exporter})})
    done = launch("--dry-run", "--yes", "--answer", "exporter.host=none")
    said = " ".join((done.out + done.err).split())
    assert "bind-mounts /. Remove that, or go on to give everybody who can push root access" in said
    assert "bind-mounts /opt/keys. Remove that, or go on to give everybody who can push this access" in said


def test_password_is_generated_only_while_the_servers_docker_lacks_the_volume(launch, shop, monkeypatch):
    compose = COMPOSE.replace("{DB_HOST: db}", "{URL: 'postgres://shop:laptop@db/shop'}")
    shop.commit({"compose.yaml": compose.replace("store:1", "store:1\n    environment: {POSTGRES_PASSWORD: laptop}")})
    assert "postgres://shop:${POSTGRES_PASSWORD}@db/shop" in launch("--dry-run", *ANSWERS).out
    monkeypatch.setattr(NewServer, "run", lambda _, *command: "shop_db" if "volume" in command else "")
    said = " ".join(launch("--dry-run", *ANSWERS).out.split())
    assert "the volume db may have data" in said
    assert "with the generated password" not in said
