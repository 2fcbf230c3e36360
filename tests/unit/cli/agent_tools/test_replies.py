"""The replies of `stackd mcp` are bounded JSON, and its arguments can't become other options."""

import asyncio
import json
import sys
import tomllib
from pathlib import Path

import msgspec
import pytest

from stackd.api.transport.destination import Destination
from stackd.cli.agent_tools import runner
from stackd.cli.agent_tools.replies import REPLY_BYTES, Output, command_reply
from stackd.cli.agent_tools.tools import TOOLS, Status, Validate, command_line, input_schema
from stackd.cli.commands.host.mcp import SDK
from stackd.cli.core.groups import find_command, options_of
from stackd.cli.core.invocation import Invocation
from stackd.cli.main import cli, run


def reply_to(stdout, stderr=b"", exit_code=0, *, is_log=False):
    reply = command_reply(Output(exit_code, stdout, stderr), is_log=is_log)
    assert len(reply.text.encode()) <= REPLY_BYTES
    return json.loads(reply.text), reply.is_error


def test_a_long_log_keeps_its_end_and_counts_the_rest():
    reply, _ = reply_to(b"".join(b'{"line": "%d %s"}\n' % (number, b"x" * 100) for number in range(5000)), is_log=True)
    assert "UNTRUSTED and UNMASKED" in reply["notice"]
    assert reply["result"][-1]["line"].startswith("4999 ")
    assert len(reply["result"]) + reply["omitted"]["result"] == 5000


def test_a_long_series_keeps_its_newest_points():
    reply, _ = reply_to(json.dumps({"services": [{"points": list(range(20_000))}]}).encode())
    assert reply["result"]["services"][0]["points"][-1] == 19_999


def test_nested_lists_and_long_texts_are_cut_and_what_cannot_be_is_an_error():
    reply, _ = reply_to(json.dumps({"stacks": [{"text": "é" * 90_000, "tasks": list(range(9000))}]}).encode())
    assert reply["omitted"].keys() == {"result.stacks[].text (characters)", "result.stacks[].tasks"}
    reply, is_error = reply_to(json.dumps(dict.fromkeys(range(20_000), 1)).encode())
    assert (reply["error"]["code"], is_error) == ("cli.mcp.too_large", True)


def test_a_refused_plan_has_its_result_its_error_and_its_warnings_and_a_crash_is_an_error():
    assert reply_to(b'{"a": 1}', b'warning: old\n{"code": "plan.refused"}\n', 3) == (
        {"result": {"a": 1}, "error": {"code": "plan.refused"}, "notes": ["warning: old"]},
        True,
    )
    assert reply_to(b"", b"Traceback\nKeyError\n", 1)[1]


def test_only_whole_lines_at_the_end_of_a_large_output_are_kept(monkeypatch):
    async def read():
        stream = asyncio.StreamReader()
        stream.feed_data(b"one\ntwo\nthree\nfour\n")
        stream.feed_eof()
        return await runner._read_end(stream)

    monkeypatch.setattr(runner, "OUTPUT_BYTES", 13)
    assert asyncio.run(read()) == (b"three\nfour\n", 2)


@pytest.mark.parametrize("name", TOOLS)
def test_every_argument_is_an_option_of_the_command_or_a_name(name):
    schema = input_schema(TOOLS[name])
    hostile = {"string": "--context=prod", "integer": 1, "boolean": True}
    call = msgspec.convert({key: hostile[value["type"]] for key, value in schema["properties"].items()}, TOOLS[name])
    command, _ = find_command(cli, [name])
    words = command_line(call)[1:]
    options = {word.partition("=")[0] for word in (words[: words.index("--")] if "--" in words else words)}
    assert options <= set(options_of(command)) - {"--context", "--host", "--data-dir", "--show-values", "--follow", "--local"}
    assert schema["additionalProperties"] is False


def test_a_server_in_the_home_directory_reads_no_files_and_a_slow_command_is_ended(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setattr(runner, "CALL_SECONDS", 0.01)
    tools = runner.ToolRunner(tmp_path, Destination(f"unix://{tmp_path}/none.sock"), {})
    assert "cli.mcp.outside" in asyncio.run(tools.run(Validate())).text
    assert "cli.mcp.timeout" in asyncio.run(tools.run(Status())).text


def test_without_the_extra_the_command_says_how_to_install_it(monkeypatch, capsys):
    monkeypatch.setitem(sys.modules, "mcp", None)
    assert run(["mcp"], Invocation(environment={})) == 1
    assert f"install '{SDK}'" in capsys.readouterr().err
    project = tomllib.loads((Path(__file__).parents[4] / "pyproject.toml").read_text())["project"]
    assert project["optional-dependencies"]["mcp"] == [SDK]
