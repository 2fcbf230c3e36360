"""The demo can wait for its node's keeper, wherever a signal has interrupted it."""

import os
import subprocess
import sys
from contextlib import suppress
from itertools import count

import pytest

from stackd.base.errors import StackdError
from stackd.cli.demo.node import DemoNode


def test_keeper_can_be_awaited_after_an_interrupt_at_any_line_of_the_check(tmp_path):
    def interrupt_at(line):
        lines = count()

        def trace(_frame, event, _argument):
            if event == "line" and next(lines) == line:
                raise KeyboardInterrupt
            return trace

        return trace

    keeper, tracer = subprocess.Popen(["cat"], stdin=subprocess.PIPE), sys.gettrace()
    node = DemoNode(tmp_path, None, keeper, None)
    for line in range(20):
        with suppress(KeyboardInterrupt):
            try:
                sys.settrace(interrupt_at(line))
                node.check_running()
            finally:
                sys.settrace(tracer)
    keeper.communicate(timeout=10)
    assert keeper.returncode == 0


def test_check_reports_a_keeper_that_has_exited_and_leaves_its_exit_code(tmp_path):
    with subprocess.Popen(["false"]) as keeper, (tmp_path / "log").open("w+b") as log:
        node = DemoNode(tmp_path, None, keeper, log)
        os.waitid(os.P_PID, keeper.pid, os.WEXITED | os.WNOWAIT)
        with pytest.raises(StackdError, match="the node has exited"):
            node.check_running()
    assert keeper.returncode == 1
