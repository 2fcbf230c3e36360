"""An empty argument or variable never widens or redirects a change."""

import shlex

import click
import pytest

from stackd.cli.core.empty_values import check_command_line, check_context_variable
from stackd.cli.main import cli


@pytest.mark.parametrize(
    "line",
    [
        "rollback ''",
        "rollback shop --to ''",
        "rollback --source=",
        "apply -p ''",
        "apply -f ''",
        "sync ''",
        "sync ops --commit ''",
        "approve ops --plan ''",
        "stop shop ''",
        "volume restore data --as ''",
        "volume rm data --node ''",
        "source add ops --git https://git.example/ops --signers ''",
        "swarm join-token --node '' worker",
        "service update --tty=false --image '' web",
        "--host '' stack rm shop",
        "new shop --directory ''",
    ],
)
def test_empty_value_is_refused_before_any_request(stackd, line):
    done = stackd(*shlex.split(line))
    assert (done.code, stackd.control.calls) == (64, [])
    assert "the value is empty" in done.err


@pytest.mark.parametrize(
    "line",
    [
        "status ''",
        "service list --stack ''",
        "logs web --grep ''",
        "run --entrypoint '' web ls",
        "exec web printf --host ''",
        "service create --name web app:1 echo --name ''",
        "service update --env-add DEBUG= --user '' web",
        "source update ops --ref '' --path=",
        "source add ops --git https://git.example/ops --ref '' --path ''",
        "cluster init --git https://git.example/ops --ref '' --path ''",
        "up --git https://git.example/ops --ref '' --path ''",
        "swarm update --name ''",
        "up --docker-host ''",
        "daemon --metrics-addr ''",
    ],
)
def test_value_that_is_empty_on_purpose_or_only_filters_a_listing_is_accepted(line):
    assert not is_refused(check_command_line, cli, shlex.split(line), {})


def is_refused(check, *arguments):
    try:
        check(*arguments)
    except click.UsageError:
        return True
    return False


@pytest.mark.parametrize(
    ("variables", "line", "refused"),
    [
        ({"STACKD_HOST": ""}, "stack rm shop", True),
        ({"STACKD_DATA_DIR": ""}, "down", True),
        ({"STACKD_DATA_DIR": ""}, "down --data-dir node", False),
        ({"STACKD_HOST": "", "STACKD_CONTEXT": "ci"}, "stack rm shop", False),
        ({"STACKD_HOST": ""}, "stack rm shop --context ci", False),
        ({"STACKD_HOST": ""}, "stack rm -h", False),
        ({"STACKD_HOST": ""}, "status", False),
        ({"STACKD_HOST": ""}, "new shop", False),
    ],
)
def test_empty_address_variable_is_refused_only_where_it_would_select_the_daemon_to_change(variables, line, refused):
    assert is_refused(check_command_line, cli, line.split(), variables) == refused


@pytest.mark.parametrize(
    ("host", "context", "refused"), [("", "", True), ("tcp://east", "", True), ("unix:///s", "", False), ("", "ci", False)]
)
def test_empty_context_variable_selects_no_other_credentials(host, context, refused):
    assert is_refused(check_context_variable, {"STACKD_CONTEXT": ""}, host, context) == refused


def test_job_without_its_token_can_validate_but_not_connect(stackd, tmp_path):
    stackd.environment = {"STACKD_CONTEXT": ""}
    (tmp_path / "shop.yaml").write_text("services: {web: {image: 'app:1'}}")
    assert stackd("validate", str(tmp_path)).code == 0
    assert "$STACKD_CONTEXT is empty" in stackd("apply", str(tmp_path)).err
    assert stackd.control.calls == []
