"""Tests what a launch says about pauses, backups and the files of a build."""

import pytest

from stackd.launch.application import FirstLaunch
from stackd.launch.findings import Kind
from stackd.launch.pauses import unannounced_pauses
from stackd.spec.stack import StackSpec
from tests.support.builders.launch import DB, DOCKERFILE, WEB, Launch

DATABASE = DB | {"volumes": ["files:/var/lib/postgresql/data"]}


def test_log_folder_of_a_built_program_is_shared():
    launch = Launch({"web": WEB | {"volumes": ["files:/var/log/shop"]}})
    assert launch.deploy()["web"].settings.update.order == "start-first"


def test_unknown_volume_is_a_question_and_no_line_denies_its_pause():
    launch = Launch({"web": WEB | {"volumes": ["files:/state"]}})
    assert launch.findings["web.share:/state"].kind is Kind.QUESTION
    assert "each release stops web" in launch.findings["web.pause:/state"].text
    assert "web.single" not in launch.findings


@pytest.mark.parametrize(
    ("fields", "answers"),
    [
        ({}, {}),
        ({"volumes": ["files:/app/.next/cache"]}, {}),
        ({"volumes": ["files:/app/logs"]}, {"web.share:/app/logs": "no"}),
        ({"volumes": ["files:/state"]}, {}),
        ({"volumes": ["files:/state:ro"]}, {}),
        ({"volumes": ["/var/run/docker.sock:/var/run/docker.sock"]}, {}),
        ({"devices": ["/dev/fuse"]}, {}),
        ({"deploy": {"update_config": {"order": "stop-first"}}}, {}),
    ],
)
def test_pause_is_announced_once_if_and_only_if_it_happens(fields, answers):
    launch = Launch({"web": WEB | fields}, answers=answers)
    web = launch.deploy()["web"]
    findings = launch.findings.values()
    said = [finding.text for finding in findings if "each release stops" in finding.text]
    said += unannounced_pauses(launch.launched(), StackSpec(name="shop", services=(web,)), findings)
    assert len(said) == (web.settings.update.order == "stop-first")


@pytest.mark.parametrize(
    ("answer", "targets", "expected"),
    [("/var/backups/stackd", {}, "local"), ("nas", {"nas": "/mnt"}, "nas"), ("sftp:a@b:/c", {"offsite": "/mnt"}, "offsite2")],
)
def test_answer_schedules_the_backups_of_data_and_not_of_logs(answer, targets, expected):
    services = {"web": WEB | {"volumes": ["/var/log/shop"]}, "db": DATABASE}
    stack = Launch(services, answers={"backup": answer}, first=FirstLaunch(b"", targets=targets)).deploy()
    assert (stack["db"].settings.backup.to, stack["web"].settings.backup) == (expected, None)


def test_no_backup_without_an_answer_and_no_question_without_data():
    assert Launch({"web": WEB, "db": DATABASE}, first=FirstLaunch(b"")).deploy()["db"].settings.backup is None
    assert "backup" not in Launch({"web": WEB}, first=FirstLaunch(b"")).findings


@pytest.mark.parametrize(
    ("line", "missing"),
    [
        ("COPY dist/api api", ["web.copy:dist/api"]),
        ("COPY target/*.jar app.jar", ["web.copy:target"]),
        ("COPY app.py yarn.lock* ./", []),
        ("COPY ../app.py ./", []),
        ("COPY ../dist ./", ["web.copy:dist"]),
        ("COPY --from=other /dist dist", []),
        ("ADD https://example.org/a.tgz /", []),
        ("ARG DIR=dist\nCOPY ${DIR}/a /", []),
        ("COPY <<EOF /a\ntext\nEOF", []),
        ("COPY dist /\nFROM python:3", []),
    ],
)
def test_copy_of_what_git_lacks_stops_the_launch(line, missing):
    assert Launch({"web": WEB}, {"Dockerfile": f"{DOCKERFILE}{line}\n"}, untracked=["dist"]).blocking == missing


def test_question_names_migrations_that_nothing_runs():
    launch = Launch({"web": WEB}, {"src/db/migrations/1/up.sql": ""}, {"web.migrate": "none"})
    assert "src/db/migrations" in launch.findings["web.migrate"].text
    assert "web.unmigrated" in launch.findings


def test_service_without_a_host_name_loses_the_laptops_route():
    def labelled(host):
        return {"image": "a:1", "expose": ["80"], "labels": {f"traefik.http.routers.{host[:2]}.rule": f"Host(`{host}`)"}}

    services = {"web": labelled("localhost"), "admin": labelled("db.localhost")}
    launch = Launch(services, answers={"admin.host": "none"})
    assert launch.findings["web.host"].is_required
    assert not launch.launched().services["admin"].document.labels


def test_path_of_the_laptops_site_is_proposed_below_the_public_name():
    rules = {"web": "Host(`localhost`)", "api": "Host(`localhost`) && PathPrefix(`/api`)"}
    services = {name: {"image": "a:1", "labels": {f"traefik.http.routers.{name}.rule": rule}} for name, rule in rules.items()}
    assert Launch(services).findings["api.host"].proposal == "shop.test/api"


def test_volume_over_committed_assets_is_named():
    launch = Launch({"web": WEB | {"volumes": ["files:/app/static"]}}, {"static/a.css": ""})
    assert "later commits to static" in launch.findings["web.frozen:/app/static"].text
