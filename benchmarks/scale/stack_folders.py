"""The files of a large repository. Each stack has three services, an env file, a `.env`, a config, a route and two volumes."""

from __future__ import annotations

_STACK = """\
x-common: &common
  image: none
  command: [sleep, "100000"]
  env_file: app.env
  deploy: {{replicas: 0}}
  x-stackd: {{executor: process}}
services:
  web:
    <<: *common
    command: [python3, -m, http.server, "8000"]
    environment: {{VERSION: "{version}", REGION: "${{REGION}}", EXTRA: "{extra}"}}
    configs: [site]
    stop_signal: SIGKILL
    deploy: {{replicas: {replicas}, update_config: {{monitor: 1ns}}}}
    x-stackd: {{executor: process, route: "{name}.example.com:8000"}}
  api:
    <<: *common
    volumes: ["uploads:/uploads"]
  db:
    <<: *common
    volumes: ["data:/data"]
configs:
  site: {{file: site.conf}}
volumes:
  uploads: {{}}
  data: {{}}
"""


def stack_file(number: int, version: int = 0, *, replicas: int = 0, extra: str = "none") -> dict[str, str | None]:
    """Return a version of a stack's file, by its path. `replicas` and the variable `extra` are those of the service `web`."""
    name = f"stack{number}"
    return {f"{name}/stack.yaml": _STACK.format(name=name, version=version, replicas=replicas, extra=extra)}


def stack_folders(numbers: range) -> dict[str, str | None]:
    """Return all files of some stacks, by their paths."""
    files: dict[str, str | None] = {}
    for number in numbers:
        files |= stack_file(number)
        files[f"stack{number}/.env"] = "REGION=eu\n"
        files[f"stack{number}/app.env"] = f"NAME=stack{number}\nLOG_LEVEL=info\n"
        files[f"stack{number}/site.conf"] = f"server_name stack{number};\n"
    return files
