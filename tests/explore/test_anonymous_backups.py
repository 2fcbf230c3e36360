"""A service whose only data is in an anonymous volume gets it back in a rebuilt cluster, where its name is another."""

from stackd.api.control.service import STATUS
from stackd.api.rpc.method import Empty
from tests.explore.run import Step
from tests.explore.search import simulation
from tests.explore.shapes import ANONYMOUS, DEADLINE_SECONDS, Shape

PRELUDE = ("add-target", "back-up", "export")
SHAPE = Shape("kept", replicas=1, has_rows=True, is_declared=True, data_mount=ANONYMOUS, dialect="compose", prelude=PRELUDE)


def test_rebuilt_service_waits_for_its_target_and_starts_on_its_backup():
    with simulation(SHAPE, seed=1) as (run, advance):
        world = run.world
        former_name = world.volume
        world.target.is_reachable = False
        advance(run.perform(Step("rebuild-from-git")))
        advance(run.wait(2 * DEADLINE_SECONDS))
        assert not run.running("web")
        assert any("no route to host" in problem.why for problem in advance(world.call(STATUS, Empty())).problems)

        world.target.is_reachable = True
        advance(run.wait(60))
        assert run.serving()
        assert world.volume != former_name
        assert world.written[0] == world.target.stored.popitem()[1].rows[0]
        assert not run.violations
