"""Tests that `stackd import repo` judges an application as it will be after its steps."""

import json

import pytest

from tests.support.stack_files.repositories import STACK, Layout
from tests.support.stack_files.untidy_shop import FILES

pytestmark = [pytest.mark.slow, pytest.mark.needs("git")]


@pytest.fixture
def imported(stackd, tmp_path):
    def run(files):
        path = Layout(files, ()).create(tmp_path / "shop").path
        return json.loads(stackd("import", "repo", str(path), "-o", "json").out)

    return run


def test_findings_come_with_their_remedies(imported):
    findings = {finding["key"]: finding["text"] for finding in imported(FILES)["findings"]}
    assert "`x-stackd: {public_ports: []}`" in findings["public_ports"]
    assert "`- db:5432`" in findings["db.close:5432"]
    assert "`restart: unless-stopped`" in findings["web.restart"]
    assert "`env_file: [.env]`" in findings["web.env:.env"]
    assert "/app/www/uploads" in findings["web.keep:/app"]
    assert findings["ignore:.dockerignore"].endswith(" .env.enc")
    assert "passwords:.env" not in findings


def test_hazards_that_a_public_cluster_would_find_are_listed_once(imported):
    def routed(name, entry):
        router = f"traefik.http.routers.{name}"
        return {
            "image": "web:1",
            "labels": [f"{router}.rule=Host(`{name}.example.org`)", f"{router}.entrypoints={entry}"],
        }

    services = {"a": routed("a", "websecure"), "b": routed("b", "websecure"), "c": routed("c", "lan")}
    services["db"] = {"image": "postgres:16", "ports": ["5432:5432"]}
    keys = [finding["key"] for finding in imported({"compose.yaml": json.dumps({"services": services})})["findings"]]
    hazards = [key for key in keys if key.startswith("deploy.")]
    assert hazards == ["deploy.port.database", "deploy.route.no_certificate", "deploy.route.entry_point"]


def test_profiles_arguments_and_paths_of_an_ignored_env_file_count(imported):
    service = "{profiles: [web], build: {context: ., args: [MODE, A=$NPM_TOKEN]}, volumes: ['${DATA:-./data}:/data']}"
    variables = "COMPOSE_PROFILES=web\nMODE=fast\nDATA=./data\nNPM_TOKEN=x\n"
    report = imported(FILES | {"compose.yaml": f"services:\n  web: {service}\n", ".env": variables})
    assert report["settings"]["build"]
    assert any(line.endswith(".enc --plain COMPOSE_PROFILES --plain DATA --plain MODE") for line in report["commands"])


@pytest.mark.parametrize(
    ("production", "others"),
    [
        (["compose.yml", "compose.deploy.yml"], ["compose.override.yml"]),
        (["docker-compose.production.yml"], ["docker-compose.docs.yml", "docker-compose.local.yml"]),
    ],
)
def test_production_files_are_chosen(imported, production, others):
    assert [stack["files"] for stack in imported(dict.fromkeys(production + others, STACK))["stacks"]] == [production]


@pytest.mark.parametrize("inherits", ["<<: *web", "extends: web"])
def test_hint_for_an_inherited_route_works(stackd, tmp_path, inherits):
    path = tmp_path / "compose.yaml"
    text = f"services:\n  web: &web {{image: a, x-stackd: {{route: 'a.test:80'}}}}\n  worker:\n    {inherits}\n"
    path.write_text(text)
    done = stackd("validate", "-f", str(path))
    remedy = (done.out + done.err).split("`")[1]
    path.write_text(f"{text}    {remedy}\n")
    assert stackd("validate", "-f", str(path)).code == 0
