"""Rules that hold for every command."""

import json
import re
import subprocess
import sys
from pathlib import Path

import click

import stackd as package
from stackd.cli.core.groups import find_command, options_of
from stackd.cli.main import cli

WITHOUT_JSON = {
    *("up", "down", "daemon", "trust", "service-unit install", "service-unit remove", "service-unit stop-tasks"),  # progress
    *("exec", "run", "cp", "image save"),  # a task's or an archive's bytes
    *("new", "schema", "completion", "secret edit", "secret encrypt", "user add", "cluster ca user"),  # the result is a file
    "mcp",  # a protocol
}


def leaves(command, path=()):
    if not isinstance(command, click.Group):
        yield " ".join(path), command
        return
    for name in command.list_commands(ctx := click.Context(command)):
        yield from leaves(command.get_command(ctx, name), (*path, name))


def test_every_command_with_a_result_has_json_output(stackd):
    assert {path for path, command in leaves(cli) if "--json" not in options_of(command)} == WITHOUT_JSON
    assert [one["name"] for one in json.loads(stackd("stack", "rm", "a", "b", "--json").out)["items"]] == ["a", "b"]


def test_every_command_shows_its_help_with_the_short_option(stackd):
    assert [path for path, _ in leaves(cli) if "-h, --help" not in stackd(*path.split(), "-h").out] == []


def test_every_command_that_the_code_suggests_exists_with_its_options():
    texts = (path.read_text() for path in Path(package.__file__).parent.rglob("*.py"))
    lines = {line for text in texts for line in re.findall(r"(?:run|use|with|or|then) `stackd ([a-z][^`\n|]*)`", text)}
    assert len(lines) > 100
    for words in (line.replace("{", " {").split() for line in lines):
        command, depth = find_command(cli, words)
        rest = words[depth:]
        assert not (isinstance(command, click.Group) and rest and rest[0][0].islower()), words
        if not (isinstance(command, click.Group) or command.context_settings.get("ignore_unknown_options")):
            assert {one for one in rest if re.fullmatch("--[a-z-]+", one)} <= {"--help", *options_of(command)}, words


def test_all_commands_load_without_the_modules_and_calls_that_windows_lacks():
    script = """
import os, signal, sys
import asyncio, click, grpc, pathlib, shutil, tarfile, tempfile
sys.modules.update(dict.fromkeys(("fcntl", "termios", "tty", "pwd", "grp", "resource")))
del os.geteuid, os.getuid, os.O_CLOEXEC, os.O_NOFOLLOW, os.O_DIRECTORY, signal.SIGHUP, signal.SIGWINCH
from stackd.cli.main import cli
for name in cli.list_commands(None):
    cli.get_command(None, name)
"""
    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, done.stderr
