"""Helpers that `test_posted_output.py` shares with other tests."""

from __future__ import annotations

import random
import re

USES = {
    "environment": [{"A": "${PW}"}, ["PW"], {"URL": "postgres://app:${PW}@db/app"}],
    "command": [["run", "--password", "${PW}"], "run -p${PW} --fast", ["sh", "-c", "x" * 100 + " ${PW} " + "y" * 100]],
    "entrypoint": [["start", "--key=${PW}"]],
    "healthcheck": [{"test": "ping -a ${PW}"}, {"test": ["CMD", "ping", "${PW}"], "retries": 2}],
    "labels": [{"token": "${PW}"}, {"image": "${PW}"}],
    "deploy": [{"labels": {"source": "a ${PW}"}}, {"labels": {"traefik.http.routers.a.rule": "Header(`k`, `${PW}`)"}}],
    "logging": [{"driver": "json-file", "options": {"tag": "${PW}"}}],
    "working_dir": ["/${PW}"],
    "user": ["${PW}"],
    "configs": [["settings"]],
    "secrets": [["key"]],
    "x-stackd": [{"route": {"host": "a.test", "port": 80, "headers": {"X-Key": "${PW}"}}}],
}
MISUSES = [{"ports": ["${PW}"]}, {"stop_grace_period": "${PW}"}, {"mem_limit": "${PW}"}, {"restart": "${PW}"}]
PLANTED = re.compile(r"zq\d{3}", re.IGNORECASE)


def a_secret(rng: random.Random) -> str:
    words = [f"Zq{rng.randrange(1000):03}" * rng.choice([1, 3, 20]) for _ in range(rng.choice([1, 1, 2]))]
    return rng.choice(" :=/$-").join(words)
