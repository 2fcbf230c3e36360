"""A late import doesn't block the event loop, and a repeated one costs no thread."""

import asyncio
import sys
import threading

from stackd.util.imports import import_in_thread


def test_first_import_runs_in_a_thread_and_a_second_caller_waits_for_it(tmp_path, monkeypatch):
    (tmp_path / "slow_module.py").write_text("import threading, time; time.sleep(0.1); thread = threading.current_thread()")
    monkeypatch.syspath_prepend(tmp_path)

    async def scenario():
        first = asyncio.create_task(import_in_thread("slow_module"))
        while "slow_module" not in sys.modules:
            await asyncio.sleep(0.001)
        await import_in_thread("slow_module")
        assert sys.modules["slow_module"].thread is not threading.current_thread()
        await first
        await import_in_thread("slow_module", off_loop=None)

    try:
        asyncio.run(scenario())
    finally:
        sys.modules.pop("slow_module", None)
