"""Helpers that `test_restores.py` shares with other tests."""

import json

from tests.explore.run import Step


class User:
    def __init__(self, run, advance):
        self.run, self.world, self.advance = run, run.world, advance

    def play(self, steps):
        """Perform the steps, and return the last command that they ran."""
        self.advance(self.run.play(map(Step.parse, steps.split())))
        return self.run.commands[-1]

    def wait(self, seconds):
        self.advance(self.run.wait(seconds))

    def stackd(self, line, code=0):
        command = self.advance(self.world.start(*line.split()))
        while command.exit_code is None:
            self.wait(1)
        assert code in (None, command.exit_code), command.output
        return command.output

    def problems(self):
        return json.loads(self.stackd("status -o json", None))["problems"]

    def migrations(self):
        return [-row for row in self.world.written if row < 0]

    def files(self, build=None, **top):
        files = self.run.shape.files(self.run.release._replace(build=build or self.run.release.build), self.world.program)
        return files | {"app/stack.yaml": json.dumps(json.loads(files["app/stack.yaml"]) | {"x-stackd": top})}
