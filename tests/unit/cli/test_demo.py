"""Tests that the demo's bundled stack file matches the hello example."""

from __future__ import annotations

from pathlib import Path

from stackd.cli.demo import EXAMPLE


def test_demo_stack_file_matches_the_hello_example() -> None:
    hello = Path(__file__).parents[3] / "examples" / "stacks" / "hello" / "stack.yaml"
    assert EXAMPLE.read_text(encoding="utf-8") == hello.read_text(encoding="utf-8")
