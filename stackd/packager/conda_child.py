"""Downloads files of conda-forge: `python conda_child.py FOLDER PATH...`. It runs where py-rattler is, and stackd isn't."""

from __future__ import annotations

import asyncio
import os
import sys
from pathlib import Path

from rattler import Channel, Client
from rattler.package_streaming import download_to_path

_TIMEOUT_SECONDS = 1800


async def download(folder: Path, paths: list[str]) -> None:
    channel = Channel(os.environ.get("STACKD_CONDA_MIRROR") or "conda-forge")
    client = Client.default_client(timeout=_TIMEOUT_SECONDS)
    for path in paths:
        try:
            await download_to_path(client, f"{channel.base_url.rstrip('/')}/{path}", folder / Path(path).name)
        except Exception as error:  # py-rattler's errors have no common class
            sys.exit(f"{path}: {error}")


if __name__ == "__main__":
    asyncio.run(download(Path(sys.argv[1]), sys.argv[2:]))
