"""A small repository with its findings, and the stack that the written files deploy."""

import json
from dataclasses import replace

from stackd.cli.checkout import DigestOnlyStore
from stackd.gitops.layout.discovery import StackFile
from stackd.gitops.reader import StackReader
from stackd.gitops.trees.git_tree import GitTree
from stackd.gitops.trees.mount_packing import MountPacker
from stackd.launch import files
from stackd.launch.analysis import analyze
from stackd.launch.application import load_application
from stackd.launch.production import for_first_launch, with_values
from stackd.launch.repository import Repository
from stackd.spec.named_environment import NamedEnvironment

FILE = StackFile("compose.yaml", "shop")
DOCKERFILE = "FROM python:3\nWORKDIR /app\nCOPY . .\n"
WEB = {"build": ".", "ports": ["80:8000"]}
MOUNTED = WEB | {"volumes": [".:/app"]}
DB = {"image": "postgres:15", "ports": ["5432:5432"]}
NETWORKS = {"default": {"driver": "bridge"}}


class NoBlobs:
    def read_all(self, object_ids):
        assert not object_ids
        return iter(())


class Launch:
    def __init__(self, services, more=None, answers=None, values=None, untracked=(), is_deployed=False, first=None):
        compose = json.dumps({"services": services, "volumes": {"files": {}}, "networks": NETWORKS}, indent=1)
        texts = {"compose.yaml": compose, "Dockerfile": DOCKERFILE, "app.py": "pass"} | (more or {})
        repository = Repository(GitTree({}, NoBlobs(), packing=MountPacker(DigestOnlyStore())), untracked)
        self.values = {".env": values.encode()} if values else {}
        self.application = with_values(repository.with_files(encoded(texts)), FILE, "production", self.values)
        if first:
            self.application = for_first_launch(repository.with_files(encoded(texts)), FILE, "production", self.values, first)
        self.application.is_deployed = is_deployed
        self.findings = {item.key: item for item in analyze(self.application, {"web.host": "shop.test"} | (answers or {}))}
        self.blocking = [key for key, finding in self.findings.items() if finding.blocks]

    def launched(self):
        """Return the application with its overlay, as a later run finds it."""
        overlay = files.overlay_text(self.findings.values(), self.values)
        repository = self.application.repository.with_files({files.OVERLAY: overlay.encode()})
        return load_application(repository, replace(FILE, overrides=(files.OVERLAY,)), "production", {})

    def deploy(self, later=None, environment="production"):
        assert not self.blocking
        exclude = files.exclusions(self.application.repository, FILE)
        written = {
            files.OVERLAY: files.overlay_text(self.findings.values(), self.values),
            ".stackd.yaml": files.settings_text("", FILE, environment, is_deployed=False, exclude=exclude),
        }
        tree = self.application.repository.with_files(encoded(written | (later or {}))).tree
        found = StackReader({}, named_environment=NamedEnvironment(environment)).read(tree, "other")
        assert not found.problems
        assert not found.broken
        (stack,) = found.stacks
        assert not {warning.code for warning in stack.warnings} & {"spec.omit.unused", "spec.mount.duplicate"}
        return {service.name: service for service in stack.spec.services}


def encoded(texts):
    return {path: text.encode() for path, text in texts.items()}


def mounts(service):
    return {mount.target: mount.source for mount in service.task.container.mounts}


def ports(service):
    return [port.published for port in service.task.ports]
