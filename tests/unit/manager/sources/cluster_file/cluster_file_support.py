"""Helpers that `test_cluster_file.py` shares with other tests."""

from __future__ import annotations

from tests.support.builders.live_manager import NODE
from tests.support.builders.managed_cluster import STACK_KEY, STAGING_KEY, sealed

EVERYTHING = f"""
settings:
  name: production
  dashboard: Stackd.test
  rebalance: 2
  audit_days: 30
  history: 7
  path_mtu: 1400
  encrypt_traffic: false
  addresses: {{pools: [10.64.0.0/12], mask_length: 22}}
  allow: [/srv/, /data]
  backup: {{to: offsite, schedule: "0 5 * * *"}}
  notify: [chat]
  pushed_image_retention: 36h
  lost_after: 3m
  log_retention: 30d
  log_max_size: 5g
  acme: {{email: ops@example.test, eab_kid: k1, eab_key: ./word.enc, challenge: dns-01, dns: cloudflare, dns_secret: chat}}
  ingress:
    {{trusted_proxies: [192.0.2.7], access_log: true, header_limit: 64k, middlewares: ./middlewares.txt, entry_dns: [A.test]}}
  age_keys: ./stack.enc
nodes:
  east: {{id: {NODE}, entry: true, public_addresses: ["2001:DB8::7", 203.0.113.7], labels: {{disk: ssd, version: 1.10}}}}
  west: {{role: manager, entry: "8080:8443"}}
secrets:
  chat: {{file: ./binary.enc, labels: {{team: ops}}}}
configs:
  motd: {{file: ./motd.txt, template_driver: golang}}
networks:
  edge: {{attachable: true, pools: [{{subnet: 10.9.0.0/24}}]}}
registries:
  registry.test:5000: {{user: pull, password: ./word.enc}}
backup_targets:
  offsite: {{url: "s3:https://s3.test/backups", password: ./word.enc, variables: ./s3.enc}}
users:
  ann: {{role: admin}}
  ci: {{role: deployer, stacks: [shop], hosts: [Shop.test], issuer: "https://ci.test", claims: {{project_id: 4711}}}}
sources:
  production: {{path: stacks, environment: production, after: staging, after_time: 10m, approval: manual, allow: []}}
  staging: {{path: stacks, environment: staging, suffix: -staging, on_failure: revert, hook_secret: ./word.enc}}
  other: {{git: "https://other.test/ops.git", token: ./word.enc, interval: 1m}}
environments:
  staging: {{age_keys: ./staging.enc, sources: [staging], users: [ci]}}
"""
WORD = "swordfishswordfishAA"
FILES = {
    "word.enc": sealed(f"{WORD}\n"),
    "binary.enc": sealed(b"\xff\0\r\n"),
    "stack.enc": sealed(STACK_KEY),
    "staging.enc": sealed(STAGING_KEY),
    "s3.enc": sealed(f"AWS_SECRET_ACCESS_KEY={WORD}\nAWS_ACCESS_KEY_ID=id\n"),
    "motd.txt": "hello\n",
    "middlewares.txt": "http: {middlewares: {strip: {stripPrefix: {prefixes: [/a]}}}}",
}
