"""Small simulated clusters, and steps that tests of them share."""

from tests.sim.faults import may_finish, unreported
from tests.sim.world import World


def cluster(size, seed=1, cores=2, ghosts="", at=""):
    """Start comrades a, b, c, ..., wait until they agree, and then start ghosts.

    The ghosts attach to the comrade `at`, or by default to the lowest address.
    """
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
    """Start a cluster in which the judge also fails any task that starts twice (D2)."""
    world = cluster(*args, **more)
    world.judge.is_healthy = True
    return world


def settle(world):
    """Wait until all are linked, have one leader, and know that they are equal."""
    assert world.until(world.is_meshed, 5)
    assert world.until(world.is_agreed, 5)
    world.run(1)


def begun(world, key=""):
    """Return the machines on which a task (default: any) has started, in order."""
    lives = sorted(world.judge.lives.values(), key=lambda life: life.begun)
    return [life.host.name for life in lives if key in ("", life.key)]


def added(world, name, *args, **needs):
    """Add tasks at a node and wait for the acknowledgement; return their keys."""
    ticket, acks = world.add(name, *args, **needs), world.judge.acks
    assert world.until(lambda: ticket in acks, 5, 0)
    return list(acks[ticket].keys)


def finish(world, seconds=60):
    """Wait until all tasks are finished and reported, then make the final checks."""

    def is_over():
        asked = [process for process, *_ in world.judge.asked.values()]
        is_asked = any(process in world.survivors() for process in asked)
        return (
            not (is_asked or may_finish(world) or unreported(world))
            and world.is_equal()
        )

    assert world.until(is_over, seconds)
    world.run(1)
    world.judge.settle()


def attached(world):
    """Return the clairvoyant of each attached ghost."""
    places = [world.judge.where(ghost) for ghost in world.live_ghosts()]
    return [place[0].host.name for place in places if place]
