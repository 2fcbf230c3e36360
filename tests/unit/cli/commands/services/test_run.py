"""The options of `stackd run`."""

from stackd.api.control.exec import ExecPiece
from stackd.api.control.runs import RUN_COMMAND, RunCommandRequest


def test_options_for_the_task_are_accepted_only_with_a_command(stackd):
    stackd.control.handlers[RUN_COMMAND] = lambda _: [ExecPiece(task="run1"), ExecPiece(is_over=True, exit_code=0)]
    line = ("run", "--env", "DEBUG=1", "--user", "ann", "--workdir", "/srv", "shop_web")
    assert "these options need a COMMAND" in stackd(*line).err
    done = stackd(*line, "ls")
    assert done.code == 0, done.err
    (sent,) = (request for request in stackd.control.requests if isinstance(request, RunCommandRequest))
    assert (sent.command, sent.env, sent.user, sent.working_dir) == (("ls",), ("DEBUG=1",), "ann", "/srv")


def test_arguments_of_an_entrypoint_may_begin_with_the_option_for_no_terminal(stackd):
    stackd.control.handlers[RUN_COMMAND] = lambda _: [ExecPiece(task="run1"), ExecPiece(is_over=True, exit_code=0)]
    done = stackd("run", "shop_dump", "-T", "sessions")  # pg_dump's option to leave out a table
    assert done.code == 0, done.err
    (sent,) = (request for request in stackd.control.requests if isinstance(request, RunCommandRequest))
    assert (sent.command, sent.interactive) == (("-T", "sessions"), False)
