"""`-f -` reads a stack file from stdin."""

import io

import pytest

from stackd.api.control.service import ApplyRequest

WEB = "services: {web: {image: 'web:${TAG}'}}"


@pytest.fixture
def piped(stackd, tmp_path, monkeypatch):
    (folder := tmp_path / "shop").mkdir()
    (folder / ".env").write_text("TAG=7")
    (folder / "more.yaml").write_text("services: {web: {hostname: extra}}")
    monkeypatch.chdir(folder)

    def run(text, *arguments):
        monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(text.encode())))
        return stackd(*arguments)

    return run


@pytest.mark.parametrize("command", ["apply -d -f -", "stack deploy -d -c - -c more.yaml shop"])
def test_piped_stack_is_deployed_with_the_name_and_variables_of_the_current_directory(stackd, piped, command):
    result = piped(WEB, *command.split())
    assert result.code == 0, result.err
    ((stack,),) = (one.stacks for one in stackd.control.requests if isinstance(one, ApplyRequest))
    assert (stack.name, stack.services[0].task.container.image) == ("shop", "web:7")


def test_piped_stack_can_be_validated_and_printed(piped):
    assert piped(WEB, "validate", "-f", "-").code == 0
    assert "web:7" in piped(WEB, "config", "-f", "-").out


@pytest.mark.parametrize(("text", "reason"), [("", "nothing was piped in"), ("services: [", "<stdin>:")])
def test_empty_or_broken_input_deploys_nothing(stackd, piped, text, reason):
    result = piped(text, "apply", "-f", "-")
    assert (result.code != 0, reason in result.err, stackd.control.requests) == (True, True, [])
