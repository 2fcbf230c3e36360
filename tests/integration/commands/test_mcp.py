"""The SDK's own client lists and calls every tool of `stackd mcp`, with an admin's rights."""

import asyncio
import json
from pathlib import Path

import pytest

from tests.integration.commands.stacks_support import running, write_shop
from tests.manual.pages import Page
from tests.support.hosts.node import STACKD

pytestmark = pytest.mark.needs("root", "net")

CALLS = {
    "status": {},
    "why": {"name": "shop_web"},
    "logs": {"name": "shop", "tail": 5},
    "history": {"name": "shop"},
    "stats": {"name": "shop"},
    "plan": {"path": "shop.yaml"},
    "validate": {"path": "shop.yaml"},
    "explain": {"code": "cli.mcp.outside"},
}


def converse(stackd, calls):
    """Return the listed tools, and whether each call has failed, with its reply."""
    from mcp import Client, StdioServerParameters  # it takes a second, which collecting the tests shouldn't

    documented = json.loads(Page("guides/coding-agents.md")["Set it up", 2].text)["mcpServers"]["stackd"]["args"]
    assert documented[0] == "mcp"
    program, *arguments = (*stackd.node.where, *STACKD, *documented)
    server = StdioServerParameters(command=program, args=arguments, env=stackd.environment, cwd=Path.cwd())

    async def main():
        async with Client(server) as client:
            tools = (await client.list_tools()).tools
            results = await asyncio.gather(*(client.call_tool(name, given) for name, given in calls))
        return tools, [(result.is_error, json.loads(result.content[0].text)) for result in results]

    return asyncio.run(main())


def deploy_and_edit(stackd):
    """Deploy the shop, and change a password that it takes from a file."""
    stackd("user add ada --role admin --out ../ada.json")
    stackd("context add shop-agent ../ada.json")
    write_shop(env_file="shop.env")
    Path("shop.env").write_text("PASSWORD=old-swordfish\n")
    stackd("apply -f shop.yaml")
    Path("shop.env").write_text("PASSWORD=new-swordfish\n")


@pytest.mark.commands("mcp")
def test_a_client_lists_and_calls_every_tool(stackd, node):
    deploy_and_edit(stackd)
    tasks = running(node)
    tools, answers = converse(stackd, [*CALLS.items(), ("status", {"context": "other"})])

    assert [(tool.name, tool.annotations.read_only_hint) for tool in tools] == [(name, True) for name in CALLS]
    assert [failed for failed, _ in answers] == [False] * len(CALLS) + [True], answers
    replies = dict(zip(CALLS, (reply for _, reply in answers), strict=False))
    assert [stack["name"] for stack in replies["status"]["result"]["stacks"]] == ["shop"]
    assert "UNTRUSTED" in replies["logs"]["notice"]
    assert "release 1" in json.dumps(replies["logs"]["result"])
    assert all("shop" in json.dumps(replies[name]["result"]) for name in ("why", "history", "stats"))
    assert "PASSWORD" in json.dumps(replies["plan"])
    assert "swordfish" not in json.dumps(replies)
    assert replies["validate"]["result"]["errors"] == 0
    assert replies["explain"]["result"]["items"][0]["code"] == "cli.mcp.outside"
    assert running(node) == tasks


@pytest.mark.long
def test_the_tools_look_into_the_past_and_keep_to_their_folder(stackd):
    deploy_and_edit(stackd)
    Path("other.yaml").write_text("services: {web: {image: 'shop/web:1', env_file: ../ada.json}}")
    calls = [
        ("why", {"name": "shop_web", "at": "1m"}),
        ("stats", {"name": "shop", "since": "7d"}),
        ("logs", {"requests": True, "status": "5xx", "slower": "1s"}),
        ("plan", {"path": "other.yaml"}),
        ("why", {"name": "--host=unix:///none"}),
    ]
    _, answers = converse(stackd, calls)
    codes = [reply["error"]["code"] if failed else "" for failed, reply in answers]
    assert codes == ["", "", "", "cli.mcp.outside", "service.unknown"], answers
