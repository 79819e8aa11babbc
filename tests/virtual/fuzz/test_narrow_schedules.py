"""Random schedules with a kill on links so narrow that states and fragments outlast their limits: invariant 20."""

import random
from copy import replace

import pytest

from tests.virtual.fuzz.bug_injection import planted
from workbench.faults.kinds import Fault
from workbench.protocol.learner import machine as learner
from workbench.protocol.learner import state_copy
from workbench.protocol.settings import SECOND
from workbench.protocol.syncer import machine as syncer
from workbench.protocol.syncer import state_transfers
from workbench.virtual.fuzz import fuzzer
from workbench.virtual.fuzz.random_schedules import draw_schedule

SEARCHED_SEEDS = 1000
FIRST_FAILING_SEED = {
    "a fragment's bytes do not restart its limit": 10,
    "a donor sends on after the cancellation": 1,
    "no state is given up": 47,
}
"""Seeds that found a bug late, tried first."""

FALSE_ALARMS = {
    215: "a fragment that was lost, and whose bytes never flow",
    655: "a cancellation that was lost before the state left",
    540: "a joiner whose WELCOME was lost, and which cannot report bytes",
    424: "a lost PULL whose limit is longer than that of a schedule",
}
"""Seeds in which the protocol keeps its rules, although it looks otherwise."""

BUGS = {
    "a state's bytes do not restart its limit": (
        state_transfers,
        "        if member.learner != (transfer.joiner if transfer.relayed else transfer.donor):\n",
        "        if True:\n",
        "a state expired",
    ),
    "a joiner does not report its bytes": (
        learner,
        "        core.send(msg.Receiving, is_state=event.is_state)\n",
        "",
        "a state expired",
    ),
    "a fragment's bytes do not restart its limit": (
        syncer,
        "max(round_.stuck_since, member.uploaded_at)",
        "round_.stuck_since",
        "a fragment expired",
    ),
    "a donor sends on after the cancellation": (
        state_copy,
        "    core.out.append(CancelState(state.connection, message.number))\n",
        "",
        "an abandoned state",
    ),
    "no state is given up": (
        state_transfers,
        "            _ask_next(core, transfer, timed_out=True)\n",
        "            transfer.asked_at = core.now\n",
        "a state that stands still",
    ),
}
"""Name to module, line, what stands in its place, and the part of the invariant that breaks."""


def narrow_schedule(seed):
    """Return a random schedule in which, for some time, a fragment takes 2 to 8 s on every link."""
    schedule = draw_schedule(seed)
    rng = random.Random(f"narrow {seed}")
    learners = schedule.config["learners"]
    from_ns = SECOND
    narrow = [
        Fault("bandwidth", from_ns, m, 30 * SECOND, bytes_per_s=rng.choice((500.0, 2000.0))) for m in range(learners)
    ]
    joiner = rng.randrange(learners)
    kills = [Fault("kill", from_ns + int(rng.uniform(0, 8) * SECOND), joiner, SECOND // 10) for _ in range(2)]
    # As the joiner returns, every peer loses messages, and with them perhaps the request for its state.
    losses = [Fault("cut_down", kills[0].at_ns, m, SECOND) for m in range(learners) if m != joiner and seed % 4 == 3]
    faults = tuple(sorted([*schedule.faults, *narrow, *kills, *losses], key=lambda fault: fault.at_ns))
    return replace(schedule, config=schedule.config | {"recovery": "peer"}, faults=faults)


def failures(seeds):
    for seed in seeds:
        if failure := fuzzer.run_schedule(narrow_schedule(seed)).failure:
            yield seed, failure


@pytest.mark.parametrize("seed", FALSE_ALARMS)
def test_a_lost_message_breaks_no_invariant(seed):
    assert list(failures([seed])) == []


@pytest.mark.parametrize("name", BUGS)
def test_planted_bug_breaks_the_invariant(name):
    module, line, instead, part = BUGS[name]
    with planted(module, line, instead):
        seeds = [FIRST_FAILING_SEED.get(name, 0), *range(SEARCHED_SEEDS)]
        seed = next((seed for seed, failure in failures(seeds) if f"20: {part}" in failure), None)
    assert seed is not None
    print(f"{name}: seed {seed}")
