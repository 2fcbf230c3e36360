"""Tests `stackd launch` in a repository that has only a Dockerfile."""

import json

import pytest

from stackd.launch.first_compose import HEADER
from tests.support.builders.sources import write

pytestmark = [pytest.mark.slow, pytest.mark.needs("git")]

DOCKERFILE = "FROM base:1\nWORKDIR /app\nCOPY . .\nENV PORT=3000 DATABASE_URL=file:/data/shop.db\n"
GIVEN = ("--dry-run", "--domain", "shop.test", "--env-file", "../live.env")
ANSWERS = (*GIVEN, "--answer", "web.port=3000", "--answer", "web.keep=/data")


@pytest.fixture(autouse=True)
def only_dockerfile(shop):
    shop.git("rm", "compose.yaml", "compose.override.yaml")
    shop.commit({"Dockerfile": DOCKERFILE, "src/main.js": "serve()"})


def test_port_and_data_are_asked_with_the_dockerfile_as_evidence(launch):
    done = launch(*GIVEN)
    assert "web.port=3000" in done.err
    assert "web.keep=/app/www/uploads,/data" in done.err
    assert "nothing else will run" in done.out


def test_commit_has_the_compose_file_with_a_route_a_volume_and_variables(launch):
    done = launch(*ANSWERS, "-o", "json")
    assert done.code == 0, done.err
    assert "compose.yaml" in json.loads(done.out)["files"]
    for expected in ("- data:/data", "- shop.test:3000", "+(encrypted values: 3)", "restart: unless-stopped"):
        assert expected in done.err


@pytest.mark.parametrize("answer", ["web.keep=/app", "web.keep=src", "web.keep=/data/shop.db", "web.port=x", "dockerfile=b"])
def test_answer_that_cannot_work_is_refused(launch, answer):
    assert "invalid answer" in launch(*ANSWERS, "--answer", answer).err


def test_one_of_several_dockerfiles_is_chosen(launch, shop):
    shop.commit({"docker/live.Dockerfile": DOCKERFILE})
    assert "settled: dockerfile" in launch(*ANSWERS).err
    done = launch(*ANSWERS, "--answer", "dockerfile=docker/live.Dockerfile", "--answer", "context=.")
    assert "+      context: .\n+      dockerfile: docker/live.Dockerfile\n" in done.out


def test_uncommitted_compose_file_is_never_overwritten(launch, shop):
    own = "services: {web: {image: 'mine:1', ports: ['80:80']}}\n"
    write(shop.path, {"compose.yaml": own})
    assert "compose.yaml isn't" in launch(*ANSWERS).err
    write(shop.path, {"compose.yaml": f"{HEADER}\n{own}"})
    assert f"+{own}" in launch(*GIVEN).out


def test_compose_file_with_only_a_database_gets_a_note(launch, shop):
    shop.commit({"compose.yaml": "services: {db: {image: 'postgres:15'}}"})
    assert "only db will run" in launch("--dry-run").out
    shop.git("rm", "Dockerfile")
    shop.git("commit", "-m", "Run the program on the laptop")
    assert "only db will run" in launch("--dry-run").out


def test_port_comes_from_the_stage_that_is_built_and_no_volume_lies_in_another(launch, shop):
    production = "FROM base:1 AS production\nEXPOSE 3000\nVOLUME /data /data/files /app/tmp/storage\n"
    shop.commit({"Dockerfile": f"{production}FROM base:1 AS development\nEXPOSE 5173\n"})
    assert "`--answer web.port=3000`; pass `--answer web.keep=/data,/www/uploads`" in launch("--dry-run").err


def test_program_may_have_no_port_data_or_variables(launch, shop):
    shop.git("rm", "--ignore-unmatch", ".env.example")
    shop.commit({"Dockerfile": "FROM base:1\nCOPY src /app\n"})
    answers = ("web.port=none", "web.keep=none", "web.variables=no")
    done = launch("--dry-run", *(f"--answer={answer}" for answer in answers))
    assert done.code == 0, done.err
