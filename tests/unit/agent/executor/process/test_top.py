"""`docker top` shows only the task's processes, whichever options of `ps` the caller chooses."""

import asyncio
import os
import subprocess

import pytest

from stackd.agent.executor.process.top import UnusableOptions, list_processes

pytestmark = pytest.mark.needs("ps")


@pytest.fixture(autouse=True)
def _other_process():
    """Run a process outside the task, with the task's PID as its parent and as its argument."""
    with subprocess.Popen(["sleep", str(os.getpid())]) as child:
        yield
        child.kill()


def top(options):
    return asyncio.run(list_processes([os.getpid()], options.split()))


@pytest.mark.parametrize("options", ["-ef", "aux", "axjf", "aux --sort=-rss", "-e -o ppid=PID -o args", "-eo args,pid"])
def test_only_the_tasks_process_is_listed(options):
    (row,) = top(options).rows
    assert not any(cell.startswith("sleep") for cell in row)


@pytest.mark.parametrize("options", ["-eH -o ppid=PID -o args", "-eH -o args,pid", "-eH -o ppid= -o pid,args"])
def test_listing_of_the_whole_host_is_refused_if_another_value_can_pass_for_the_pid(options):
    with pytest.raises(UnusableOptions, match="pid column first"):
        top(options)
