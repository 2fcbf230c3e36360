"""The process executor, which runs tasks as Linux processes without Docker Engine.

executor        the `Executor` implementation, one per state directory
controller      the `Controller` implementation, one per task
prepare         setup of a task before it starts
containers      a task's files, which can be set aside and taken over
plan            translation of a task spec into a monitor plan
host            directories, volumes, network and cgroups shared by all tasks
monitor_client  client for a task's monitor process
zygote          client for the fork server that starts monitors
cgroups         cgroup v1 and v2 drivers
images          image pulls and retention
health          health check state machine
logs            reading and following a task's log
exec            exec sessions
container_api   Docker container API endpoints
freezer         pause and resume
orphans         cleanup after a deleted data directory

The monitor is a separate program, `stackd.agent.executor.monitor`, and imports nothing from this package.
"""

from stackd.agent.executor.process.executor import ProcessExecutor, detect_port_mode

__all__ = ["ProcessExecutor", "detect_port_mode"]
