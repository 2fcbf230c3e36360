"""`stackd mcp`: serve coding agents with tools that only read."""

from __future__ import annotations

import importlib.util
import shlex
import sys
from pathlib import Path

import click

from stackd.base.errors import StackdError
from stackd.cli.core.empty_values import check_context_variable
from stackd.cli.core.invocation import Invocation, pass_invocation
from stackd.cli.core.options import example, host_option

SDK = "mcp>=2.4.1,<3"
"""The requirement of the extra `mcp`."""


@click.command(epilog=example("stackd mcp", "stackd mcp --context shop-agent"))
@host_option
@pass_invocation
def mcp(invocation: Invocation) -> None:
    """Serve read-only tools to a coding agent.

    Speaks the Model Context Protocol on standard input and output, with the tools status, why, logs, history, stats, plan,
    validate and explain. They use the cluster that is selected at the start, and only files inside the current directory. Plans
    hide values, but logs are not masked. Needs the extra `mcp`.
    """
    if not _has_sdk():
        raise StackdError("cli.mcp.missing", f"stackd mcp needs the Python package {SDK}", hint=_install_hint())
    import asyncio

    from stackd.cli.agent_tools.runner import ToolRunner
    from stackd.cli.agent_tools.server import serve

    check_context_variable(invocation.environment, invocation.host, invocation.context)
    asyncio.run(serve(ToolRunner(Path.cwd(), invocation.destination, invocation.environment)))


def _has_sdk() -> bool:
    return importlib.util.find_spec("mcp_types") is not None and importlib.util.find_spec("mcp") is not None  # 1.x lacks one


def _install_hint() -> str:
    if Path(sys.prefix, "pipx_metadata.json").exists():
        return f"run `pipx inject stackd '{SDK}'`"
    if importlib.util.find_spec("pip") is not None:
        return f"run `{shlex.quote(sys.executable)} -m pip install '{SDK}'`"
    return f"the servers' package has no extras; install the command line with pipx, and run `pipx inject stackd '{SDK}'`"
