"""A pytest plugin that appends the names of failed tests to a file, with which `.ci/run` ends its output."""


class FailureList:
    def __init__(self, path):
        self._path = path

    def pytest_runtest_logreport(self, report):
        if report.failed:
            with open(self._path, "a") as file:
                print(f"FAILED {report.nodeid}", file=file)

    pytest_collectreport = pytest_runtest_logreport
