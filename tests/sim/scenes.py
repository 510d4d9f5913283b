"""Small simulated clusters, and steps that tests of them share."""

from tests.sim.faults import may_finish, untold
from tests.sim.world import World


def cluster(size, seed=1, cores=2, ghosts="", at=""):
    """Start comrades a, b, c, ... and wait until they are one; then ghosts, which go to
    the lowest comrade or `at` another."""
    world = World(seed, "abcdefgh"[:size], ghosts)
    for name, host in world.hosts.items():
        host.cores = cores
        world.start(name)
    settle(world)
    for name, host in world.ghosts.items():
        host.wanted = at and world.hosts[at].address
        world.start(name)
    assert world.until(lambda: len(attached(world)) == len(ghosts), 5)
    return world


def healthy(*args, **more):
    world = cluster(*args, **more)
    world.judge.is_healthy = True
    return world


def settle(world):
    """Wait until all are linked, have one leader, and know that they are equal."""
    assert world.until(world.is_meshed, 5)
    assert world.until(world.is_agreed, 5)
    world.run(1)


def begun(world, key=""):
    """Give where the runs of a task (or of all) began, in order."""
    lives = sorted(world.judge.lives.values(), key=lambda life: life.begun)
    return [life.host.name for life in lives if key in ("", life.key)]


def added(world, name, *args, **needs):
    """Add tasks at a node and wait until it has answered; give their keys."""
    ticket, acks = world.add(name, *args, **needs), world.judge.acks
    assert world.until(lambda: ticket in acks, 5, 0)
    return list(acks[ticket].keys)


def finish(world, seconds=60):
    """Wait until all is over everywhere and no ghost holds anything; ask the judge."""

    def is_over():
        asked = [process for process, *_ in world.judge.asked.values()]
        is_asked = any(process in world.core() for process in asked)
        return not (is_asked or may_finish(world) or untold(world)) and world.is_equal()

    assert world.until(is_over, seconds)
    world.run(1)
    world.judge.settle()


def attached(world):
    """Give where each ghost is attached that is."""
    places = [world.judge.where(ghost) for ghost in world.haunting()]
    return [place[0].host.name for place in places if place]
