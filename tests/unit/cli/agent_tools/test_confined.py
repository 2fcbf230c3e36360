"""A tool of `stackd mcp` reads no file outside its folder, and no variable of the shell, whatever a stack file says."""

import json
import subprocess
from pathlib import Path

import pytest

from stackd.cli.agent_tools.confined import run_confined
from stackd.util import read_boundary

WEB = "services:\n  web:\n    image: shop:1\n"
SECRET = "swordfish"

REFERENCES = {
    "env_file": WEB + "    env_file: [PATH]\n",
    "optional env_file": WEB + "    env_file: [{path: PATH, required: false}]\n",
    "label_file": WEB + "    label_file: [PATH]\n",
    "extends": WEB + "    extends: {file: PATH, service: web}\n",
    "include": "include: [PATH]\n" + WEB,
    "secret": WEB + "    secrets: [key]\nsecrets: {key: {file: PATH}}\n",
    "config": WEB + "    configs: [key]\nconfigs: {key: {file: PATH}}\n",
}


@pytest.fixture(autouse=True)
def outside(tmp_path, monkeypatch):
    """Start in an empty folder, and provide a file beside it."""
    (tmp_path / "private").mkdir()
    (tmp_path / "private" / "stack.yaml").write_text(f"{SECRET}: [\n")
    (tmp_path / "shop").mkdir()
    monkeypatch.chdir(tmp_path / "shop")
    monkeypatch.setattr(read_boundary, "_folder", None)  # so that the boundary ends with the test
    return tmp_path / "private" / "stack.yaml"


@pytest.fixture
def validate(capsys):
    def run(*options):
        run_confined(["validate", "--output=json", *options])
        out, err = capsys.readouterr()
        assert SECRET not in out + err
        return json.loads(out or err.splitlines()[-1])

    return run


@pytest.mark.parametrize("way", ["relative", "absolute", "link", "linked folder"])
@pytest.mark.parametrize("key", REFERENCES)
def test_a_reference_that_leads_outside_is_refused(key, way, outside, validate):
    Path("link").symlink_to(outside)
    Path("folder").symlink_to(outside.parent)
    paths = {"relative": "../private/stack.yaml", "absolute": outside, "link": "./link", "linked folder": "./folder/stack.yaml"}
    Path("stack.yaml").write_text(REFERENCES[key].replace("PATH", str(paths[way])))
    assert validate("--file=stack.yaml")["code"] == "cli.mcp.outside"


@pytest.mark.parametrize("name", ["other.yaml", ".env", "stack.staging.yaml"])
def test_a_file_that_is_found_by_its_name_cannot_be_a_link_to_outside(name, outside, validate):
    Path("stack.yaml").write_text(WEB + "    environment: {A: '${A:-1}'}\n")
    Path(name).symlink_to(outside)
    assert validate("--file=.", "--environment=staging")["code"] == "cli.mcp.outside"


@pytest.mark.parametrize("name", [".stackd.yaml", "link"])
def test_a_source_does_not_follow_a_link_to_outside(name, outside, validate):
    Path("stack.yaml").write_text(REFERENCES["env_file"].replace("PATH", "link"))
    Path(name).symlink_to(outside)
    assert validate("--file=.", "--git")["errors"]


@pytest.mark.parametrize("path", ["..", "../private/stack.yaml", "../private/missing.yaml", "/"])
def test_a_named_path_outside_gets_the_same_answer_whether_or_not_it_exists(path, validate):
    assert validate(f"--file={path}")["code"] == "cli.mcp.outside"


def test_a_checkout_around_the_folder_stays_closed(outside, validate):
    subprocess.run(["git", "init", "--quiet", ".."], check=True)
    Path("stack.yaml").write_text(WEB)
    assert validate("--file=.", "--git")["errors"] == 0
    Path("stack.yaml").write_text(REFERENCES["env_file"].replace("PATH", "../private/stack.yaml"))
    assert validate("--file=.", "--git")["code"] == "cli.mcp.outside"
    assert validate()["code"] == "cli.mcp.outside"


def test_links_inside_host_mounts_and_unrelated_links_to_outside_are_no_obstacle(outside, validate):
    Path("values").write_text("A=1\n")
    Path("link").symlink_to("values")
    Path("result").symlink_to(outside.parent)
    Path("stack.yaml").write_text(WEB + "    env_file: [link]\n    volumes: ['/srv/shop:/data']\n")
    report = validate("--file=.")
    assert (report["files"], report["errors"]) == (1, 0)


def test_the_shells_variables_are_not_available(validate, monkeypatch):
    monkeypatch.setenv("TOKEN", SECRET)
    Path("stack.yaml").write_text(WEB + "    ports: ['${TOKEN}']\n")
    assert validate("--file=stack.yaml")["errors"]
