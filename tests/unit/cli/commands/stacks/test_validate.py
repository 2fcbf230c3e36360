"""Tests of `stackd validate`, which reports all problems in all files without a daemon."""

from __future__ import annotations

import json
import os
from pathlib import Path

import pytest

from tests.support.fakes.cli_runner import CliRunner

GOOD = "services:\n  web:\n    image: nginx:1.25\n"
BAD = "services:\n  web:\n    image: nginx:1.25\n    deploy:\n      replcas: 3\n"


@pytest.fixture
def files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.chdir(tmp_path)
    return tmp_path


def test_validate_exits_with_0_for_a_valid_file(stackd: CliRunner, files: Path) -> None:
    (files / "shop.yaml").write_text(GOOD)
    ended = stackd("validate", "-f", "shop.yaml")
    assert (ended.code, ended.out) == (0, "1 file, no errors\n")
    assert stackd.control.hosts == []


def test_validate_reports_all_problems_in_all_files(stackd: CliRunner, files: Path) -> None:
    (files / "shop.yaml").write_text(BAD)
    (files / "blog.yaml").write_text(BAD)
    ended = stackd("validate", "-f", ".")
    assert ended.code == 1
    assert ended.out.splitlines()[:3] == [
        'blog.yaml:5:7: error[spec.key.unknown]: unknown key "replcas" under services.web.deploy',
        "   5 |       replcas: 3",
        '     |       ^^^^^^^  did you mean "replicas"?',
    ]
    assert ended.out.endswith("2 files, 2 errors\n")


def test_validate_finds_stack_files_in_a_directory_by_the_same_rules_as_git_sync(stackd: CliRunner, files: Path) -> None:
    (files / "shop").mkdir()
    (files / "shop" / "stack.yaml").write_text(GOOD)
    (files / "shop" / "values.yaml").write_text("not a stack")
    assert stackd("validate", "-f", str(files)).out == "1 file, no errors\n"


def test_validate_shows_file_paths_as_given_on_the_command_line(stackd: CliRunner, files: Path) -> None:
    (files / "shop").mkdir()
    (files / "shop" / "stack.yaml").write_text(BAD)
    assert stackd("validate", "-f", "shop").out.startswith("shop/stack.yaml:5:7: ")


def test_validate_rejects_two_files_with_the_same_stack_name(stackd: CliRunner, files: Path) -> None:
    for name in ("a.yaml", "b.yaml"):
        (files / name).write_text("name: shop\n" + GOOD)
    ended = stackd("validate", "-f", "a.yaml", "-f", "b.yaml")
    assert ended.code == 1
    assert 'b.yaml:1:7: error[source.stack.duplicate]: stack "shop" is defined in two files' in ended.out


def test_validate_json_lists_problems_with_their_positions(stackd: CliRunner, files: Path) -> None:
    (files / "shop.yaml").write_text(BAD)
    ended = stackd("validate", "-f", "shop.yaml", "-o", "json")
    document = json.loads(ended.out)
    assert (ended.code, document["kind"], document["files"], document["errors"]) == (1, "ValidationReport", 1, 1)
    (item,) = document["items"]
    assert (item["file"], item["line"], item["column"], item["code"]) == ("shop.yaml", 5, 7, "spec.key.unknown")


def test_validate_github_output_annotates_lines(stackd: CliRunner, files: Path) -> None:
    (files / "shop.yaml").write_text(BAD)
    ended = stackd("validate", "-f", "shop.yaml", "-o", "github")
    assert ended.out == (
        "::error file=shop.yaml,line=5,col=7,title=spec.key.unknown::"
        'unknown key "replcas" under services.web.deploy (did you mean "replicas"?)\n'
    )
    assert ended.err == "1 file, 1 error\n"


def test_validate_reports_a_missing_file_as_a_problem(stackd: CliRunner, files: Path) -> None:
    ended = stackd("validate", "-f", "nowhere.yaml")
    assert ended.code == 1
    assert "nowhere.yaml" in ended.out


def test_validate_fails_for_an_empty_directory(stackd: CliRunner, files: Path) -> None:
    ended = stackd("validate", "-f", ".")
    assert ended.code == 1
    assert "cli.files.none" in ended.err


def test_validate_rejects_a_stack_name_for_a_directory_of_several_stacks(stackd: CliRunner, files: Path) -> None:
    for name in ("a.yaml", "b.yaml"):
        (files / name).write_text(GOOD)
    assert stackd("validate", "-f", ".", "-n", "shop").code == 64
    assert stackd("validate", "-f", "a.yaml", "-n", "shop").code == 0


def test_validate_resolves_referenced_files_relative_to_the_stack_file(stackd: CliRunner, files: Path) -> None:
    (files / "shop").mkdir()
    (files / "shop" / "page.html").write_text("hello")
    (files / "shop" / "stack.yaml").write_text(GOOD + "    configs: [page]\nconfigs: {page: {file: ./page.html}}\n")
    assert stackd("validate", "-f", "shop").code == 0
    (files / "shop" / "page.html").unlink()
    assert "spec.file.missing" in stackd("validate", "-f", "shop").out


def test_validate_interpolates_environment_variables(stackd: CliRunner, files: Path) -> None:
    (files / "shop.yaml").write_text(GOOD.replace("1.25", "${TAG:?say which}"))
    assert stackd("validate", "-f", "shop.yaml").code == 1
    stackd.environment["TAG"] = "1.26"
    assert stackd("validate", "-f", "shop.yaml").code == 0


@pytest.mark.parametrize("example", ["agent", "broken-update", "hello", "patroni", "web", "worker"])
def test_example_stacks_are_valid(stackd: CliRunner, example: str) -> None:
    folder = Path(__file__).parents[5] / "examples" / "stacks" / example
    ended = stackd("validate", "-f", str(folder))
    assert ended.out == "1 file, no errors\n"
    assert (folder / "README.md").exists()


def test_validate_sarif_has_rules_and_regions(stackd: CliRunner, files: Path) -> None:
    (files / "my shop.yaml").write_text(BAD)
    ended = stackd("validate", "-f", "my shop.yaml", "-n", "shop", "-o", "sarif")
    assert ended.code == 1
    log = json.loads(ended.out)
    assert log["version"] == "2.1.0"
    run = log["runs"][0]
    assert run["tool"]["driver"]["rules"] == [{"id": "spec.key.unknown"}]
    (result,) = run["results"]
    assert (result["ruleId"], result["ruleIndex"], result["level"]) == ("spec.key.unknown", 0, "error")
    assert result["locations"] == [
        {
            "physicalLocation": {
                "artifactLocation": {"uri": "my%20shop.yaml"},
                "region": {"startLine": 5, "startColumn": 7, "endColumn": 14},
            }
        }
    ]


def test_validate_sarif_has_no_results_for_a_valid_file(stackd: CliRunner, files: Path) -> None:
    (files / "shop.yaml").write_text(GOOD)
    ended = stackd("validate", "-f", "shop.yaml", "-o", "sarif")
    assert ended.code == 0
    assert json.loads(ended.out)["runs"][0]["results"] == []


def test_every_sarif_result_has_a_location(stackd: CliRunner, files: Path) -> None:
    """Code scanners reject the whole log if one result has no location."""
    (files / "shop.yaml").write_text("services: {web: {image: a}}\n" + "".join(f"k{number}: 1\n" for number in range(70)))
    run = json.loads(stackd("validate", "-f", "shop.yaml", "-o", "sarif").out)["runs"][0]
    assert len(run["results"]) == 51
    assert run["results"][-1]["ruleId"] == "spec.more"
    assert all(result["locations"] for result in run["results"])


def test_sarif_reports_a_problem_without_a_file_as_a_notification(stackd: CliRunner, files: Path) -> None:
    (files / "bad\n.yaml").write_text(GOOD)
    ended = stackd("validate", "-f", ".", "-o", "sarif")
    run = json.loads(ended.out)["runs"][0]
    assert (ended.code, run["results"]) == (1, [])
    (notification,) = run["invocations"][0]["toolExecutionNotifications"]
    assert notification["descriptor"] == {"id": "source.path.bad"}


@pytest.mark.parametrize("form", ["table", "json", "github", "sarif"])
def test_validate_handles_a_file_name_that_is_not_utf_8(stackd: CliRunner, files: Path, form: str) -> None:
    name = os.fsdecode(b"b\xfc.yaml")
    (files / name).write_text("name: shop\n" + BAD)
    ended = stackd("validate", "-f", name, "-o", form)
    assert ended.code == 1
    assert "spec.key.unknown" in ended.out


def test_validate_checks_the_stackd_yaml_settings_file_of_a_directory(stackd: CliRunner, files: Path) -> None:
    (files / "shop.yaml").write_text(GOOD)
    (files / ".stackd.yaml").write_text("stacks:\n  shpo: {approval: manual}\n")
    ended = stackd("validate", "-f", ".")
    assert (ended.code, ended.out.startswith(".stackd.yaml:2:3: warning[source.settings.unused]")) == (0, True)
    (files / ".stackd.yaml").write_text("approval: mostly\n")
    ended = stackd("validate", "-f", ".")
    assert (ended.code, ended.out.startswith(".stackd.yaml:1:11: error[source.settings.value]")) == (1, True)
    assert stackd("validate", "-f", "shop.yaml").code == 0, "a file alone is no source"
