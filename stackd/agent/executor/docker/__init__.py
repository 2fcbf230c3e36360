"""Tasks as containers of a Docker engine (API 1.41 and later). Importing it loads docker-py, some 12 MB and 0.3 s.

executor    the port: one per engine
task        the controller: one per task
spec        stackd's records to the engine's JSON and back (pure)
watch       what the event stream says of containers, and waiting for it
tasknetworks  containers on networks of the cluster; entrance: how they are held until these are there
files       contents of configs and secrets
logs        lines from frames
engine      lanes of threads for calls, the event thread
client      the one door to docker-py
"""

from stackd.agent.executor.docker.engine.client import engine_version, ping, way_of_networks
from stackd.agent.executor.docker.executor import DockerExecutor

__all__ = ["DockerExecutor", "engine_version", "ping", "way_of_networks"]
