"""Virtual time of a what-if: the tape's durations by key, and draws from a learner's own where a key is missing.

A step takes its recorded time in proportion to its work. A message takes its bytes over its link's bandwidth, behind
those before it, and then its recorded latency. Draws are a function of (seed, kind, learner, key).
"""

from collections import Counter
from collections.abc import Hashable, Sequence
from statistics import median_low
from typing import Any

from workbench.algorithms import rng
from workbench.config import RunConfig, flatten
from workbench.config.combinations import STAR
from workbench.config.exchanges import count_ring_learners, has_free_merges
from workbench.faults.active import TO_LEARNER, TO_SYNCER
from workbench.protocol import messages as msg
from workbench.protocol.records import UNSET
from workbench.replay.what_if.timing.fault_spans import AT_SYNCER
from workbench.replay.what_if.timing.links import LinkEstimate
from workbench.replay.what_if.timing.measured import MeasuredDurations, MeasuredRun
from workbench.virtual.durations import (
    COMMIT_NS,
    COPY_NS,
    WRITE_NS,
    ConfiguredDurations,
    Durations,
    build_configured_durations,
    read_far_ns,
)

_DRAWN_KINDS = (
    "step",
    "meta",
    "up",
    "down",
    "update",
    "handed",
    "merge",
    "commit",
    "start",
    "adopt",
    "welcome",
    "copy",
    "state",
    "passed",
    "taken",
    "write",
    "notice",
    "fetched",
)
"""The kinds of `MeasuredDurations` that may be drawn. A kind's index enters its draws, so new ones go at the end."""
_DIRECTIONS = {
    **dict.fromkeys(("meta", "up", "state"), TO_SYNCER),
    **dict.fromkeys(("down", "update", "welcome", "passed", "fetched", "notice"), TO_LEARNER),
}
"""The kinds that are messages, which never take the time of another learner's link."""
_UNMEASURED_NS = {
    "commit": COMMIT_NS,
    "copy": COPY_NS,
    "write": WRITE_NS,
    "handed": 0,
    "adopt": 0,
    "taken": 0,
    "data": UNSET,
    "straggler": UNSET,
}
"""Durations of operations that a tape has none of: those of any run in virtual time, and unknown waits."""


class RecordedDurations(Durations):
    """The durations of one simulation [ns]. `Durations` says what each method times.

    Parameters
    ----------
    run : MeasuredRun
        The parent's durations.
    parent_config, config : RunConfig
        The configuration under which they were measured, and the one that is simulated.
    seed : int
        Seed of the draws.
    epoch : int
        The parent's epoch in which the simulation begins. The present epoch's durations come before those of others.

    Attributes
    ----------
    sendings : Counter
        UPDATEs that were sent so far in this epoch, by (learner, fragment, version).
    process_numbers : dict of int to int
        The number of each learner's present process.
    start_lags_ns : dict of int to int
        While a resume is repeated: how long after it the parent started each learner, which adds to `start_ns`.
    used, drawn : Counter
        By kind: the number of durations that the simulation needed, and of those that the tape lacked.
    """

    def __init__(
        self, run: MeasuredRun, parent_config: RunConfig, config: RunConfig, seed: int, epoch: int = 0
    ) -> None:
        self._by_epoch = run.by_epoch
        self._seed = seed
        self.epoch = epoch
        self.sendings: Counter[tuple[int, int, int]] = Counter()
        self.process_numbers: dict[int, int] = {}
        self.start_lags_ns: dict[int, int] = {}
        self.used: Counter[str] = Counter()
        self.drawn: Counter[str] = Counter()

        self.is_relayed = run.is_real and parent_config.topology != STAR
        self._merge_ratio = 1.0
        self._ring_model = None  # times data parallel from the settings, if the tape does not show its times
        ring_learners = count_ring_learners(flatten(config))
        if run.is_real:  # a real merge takes longer for a larger fragment, but a virtual one does not
            self._merge_ratio = parent_config.fragments / config.fragments
        elif ring_learners != count_ring_learners(flatten(parent_config)) or (ring_learners and run.lacks_all_reduce):
            self._ring_model = build_configured_durations(config)

        self._merge_model = None  # times merges from the settings, if they are free in only one of the two runs
        is_free = has_free_merges(flatten(config))
        if not self.is_relayed and is_free != has_free_merges(flatten(parent_config)):
            self._merge_model = build_configured_durations(config)
        self._configured_links = None if run.is_real else parent_config.virtual

        self._step_model: ConfiguredDurations | None = None  # see `reseed`
        self._delay_model: ConfiguredDurations | None = None
        self._starting: set[int] = set()  # learners whose process has made no step yet
        self._stepped: set[int] = set()  # learners that have begun a step in this simulation
        self._samples: dict[tuple[int, str, int], list[int]] = {}  # by epoch, kind and learner

    def reseed(self, seed: int, model: ConfiguredDurations | None) -> None:
        """Draw with another seed from now on. A simulation does this at most once.

        For a virtual parent, pass its ``model`` of time with that seed. Whatever is random in it is then drawn again,
        even where the tape has the duration.
        """
        self._seed = seed
        if model is None:
            return
        if model.config.jitter and model.config.step_model in ("jitter", "heavy"):  # the two that are random
            self._step_model = model
        if model.config.delay_jitter:
            self._delay_model = model

    def begin_next_epoch(self) -> None:
        """Go on with the durations of the tape's next epoch, since the simulation has returned to a checkpoint."""
        self.epoch += 1
        self.sendings.clear()

    @property
    def measured(self) -> MeasuredDurations:
        """The durations of the present epoch, or of the tape's last one."""
        return self._by_epoch[min(self.epoch, len(self._by_epoch) - 1)]

    @property
    def _epochs(self) -> tuple[MeasuredDurations, ...]:
        """All epochs in the order in which they are asked: the present one, then from the last to the first."""
        return (self.measured, *reversed(self._by_epoch))

    # Steps

    def step_ns(self, learner: int, n: int, work: float = 1.0) -> int:
        return int(self._take_ns("step", learner, n) * work)

    def slowest_step_ns(self, learners: int, n: int, work: float = 1.0) -> int:
        model = self._step_model or self._ring_model
        if model is not None:
            return model.slowest_step_ns(learners, n, work)
        return self.step_ns(learner=0, n=n, work=work)  # the tape's one process took the time of the slowest

    def straggler_wait_ns(self, learners: int, n: int, work: float = 1.0) -> int | None:
        model = self._step_model or self._ring_model
        if model is not None:
            return model.straggler_wait_ns(learners, n, work)
        return self._take_wait_ns("straggler", learner=0, n=n, work=work)

    def data_wait_ns(self, learner: int, n: int, work: float = 1.0) -> int | None:
        return self._take_wait_ns("data", learner, n, work)

    def all_reduce_ns(self, learners: int, nbytes: int) -> int:
        if self._ring_model is not None:
            return self._ring_model.all_reduce_ns(learners, nbytes)
        return self.measured.all_reduce_ns

    def compile_ns(self, learner: int, n: int) -> int:
        """Return the time to compile, if local step ``n`` is the first of the learner's process; otherwise 0.

        It is the recorded time of this process, or else that of a typical restart, or of a typical first start.
        """
        number = self._find_recorded_process(learner)
        is_first_step = learner in self._starting
        if learner not in self._stepped:  # a branch may lie within a first step
            is_first_step |= self.measured.first_steps.get((learner, n)) == number
        self._starting.discard(learner)
        self._stepped.add(learner)
        if not is_first_step:
            return 0

        recorded_ns: dict[tuple[int, int], int] = {}
        for epoch in reversed(self._epochs):
            recorded_ns |= epoch.compiling_ns
        restarts_ns = [duration for (_learner, process_number), duration in recorded_ns.items() if process_number > 1]
        return recorded_ns.get((learner, number), median_low(restarts_ns or recorded_ns.values() or [0]))

    def pause_ns(self, learner: int, n: int) -> int:
        """Return the time before local step ``n`` begins; the learner's shortest pause if the tape lacks that step."""
        recorded_ns = self._find_recorded_ns("pause", learner, n)
        if recorded_ns is None:
            return min(self.measured.list_samples("pause", learner), default=0)
        return recorded_ns

    # Processes and states

    def begin_ns(self, process: int) -> int:
        return self.measured.first_starts_ns.get(process, 0)

    def start_ns(self, learner: int, number: int) -> int:
        self.process_numbers[learner] = number
        self._starting.add(learner)
        loading_ns = self._take_ns("start", learner, self._find_recorded_process(learner))
        return max(0, self.start_lags_ns.get(learner, 0) + loading_ns)

    def adopt_ns(self, learner: int, number: int, source: str) -> int:
        # The first state of a process is the initial weights, or its "own" part of a checkpoint.
        kind = "adopt" if source in ("initial", "own") else "taken"
        return self._take_ns(kind, learner, self.measured.translate_process_number(learner, number))

    def copy_ns(self, learner: int, number: int, is_checkpoint: bool) -> int:
        return self._take_ns("copy", learner, (int(is_checkpoint), number))

    def listens(self, learner: int, by_config: bool) -> bool:
        return next((epoch.listens[learner] for epoch in self._epochs if learner in epoch.listens), by_config)

    def failed_fetch_ns(self, joiner: int, donor: int) -> int | None:
        """Return how long the tape's joiner tried to reach this donor; if all fetches failed, so do those of others."""
        failures_ns = self.measured.failed_fetches_ns
        if (joiner, donor) in failures_ns:
            return failures_ns[joiner, donor]
        if failures_ns and not self.measured.tables["fetched"]:  # no learner has ever reached another
            return median_low(failures_ns.values())
        return None

    def gone_ns(self, learner: int, number: int, count: int) -> int:
        recorded_ns = self._find_recorded_ns("gone", learner, number)
        if recorded_ns is None:
            return self.measured.delay_ns
        return recorded_ns

    def ended_ns(self, learner: int, number: int) -> int:
        return self._find_recorded_ns("ended", learner, number) or 0

    # The syncer

    def merge_ns(self, fragment: int, round_: int) -> int:
        if self._merge_model is not None:
            return self._merge_model.merge_ns(fragment, round_)
        return int(self._merge_ratio * self._take_ns("merge", AT_SYNCER, (fragment, round_)))

    def commit_ns(self, fragment: int, round_: int) -> int:
        if self._merge_model is not None:
            return self._merge_model.commit_ns(fragment, round_)
        return self._take_ns("commit", AT_SYNCER, (fragment, round_))

    def write_ns(self, checkpoint: int) -> int:
        return self._take_ns("write", AT_SYNCER, checkpoint)

    def late_ns(self, rounds: Sequence[int]) -> int:
        """Return how late the syncer wakes at the end of the grace windows of some rounds: the largest of their delays.

        A round that has none on the tape counts with the median.
        """
        measured = self.measured
        return max((measured.tables["late"].get((AT_SYNCER, t), measured.usual_late_ns) for t in rounds), default=0)

    # Messages

    def get_link(self, learner: int, direction: int) -> LinkEstimate:
        """Return a link as this epoch measured it, or else as the latest one that did."""
        for epoch in self._epochs:
            if (learner, direction) in epoch.links:
                return epoch.links[learner, direction]
        return self.measured.get_link(learner, direction)

    def bytes_per_s(self, learner: int, direction: int) -> float:
        return self.get_link(learner, direction).bytes_per_s or 0.0

    def delay_ns(self, count: int) -> int:
        return self.measured.delay_ns

    def far_ns(self, learner: int) -> int:
        if self._configured_links is not None:
            return read_far_ns(self._configured_links, learner)
        return self.get_link(learner, TO_LEARNER).latency_ns - self.measured.delay_ns

    def message_ns(self, learner: int, direction: int, message: Any, count: int) -> int:
        """Return the time of a message after its last byte has left, by the kinds of `MeasuredDurations`.

        A message of no such kind takes the latency of its link, as does a NOTICE or WELCOME that the tape lacks.
        """
        match message:
            case msg.Metadata(waiting=False, awaiting=False):
                return self._take_ns("meta", learner, message.n)
            case msg.Fragment() | msg.Refused():
                return self._take_ns("up", learner, message.round)
            case msg.StateCopy(is_checkpoint=False):
                return self._take_ns("state", learner, (0, message.number))
            case msg.Pull():
                return self._take_ns("down", learner, message.round)
            case msg.Update():
                sending = self.sendings[learner, message.fragment, message.version] + 1
                return self._take_ns("update", learner, (message.fragment, message.version, sending))
            case msg.PeerState():
                kind = "fetched" if message.is_direct else "passed"
                return self._take_ns(kind, learner, self._find_recorded_process(learner))
            case msg.Notice() if self.measured.has("notice", learner, message.round):
                return self._take_ns("notice", learner, message.round)
            case msg.Welcome() if self.measured.has("welcome", learner, message.incarnation):
                return self._take_ns("welcome", learner, message.incarnation)
        return self.get_link(learner, direction).latency_ns

    def handed_ns(self, learner: int, fragment: int, version: int) -> int:
        """Return the time until the transport has taken an UPDATE, and count the sending. It follows `message_ns`."""
        name = learner, fragment, version
        self.sendings[name] += 1
        return self._take_ns("handed", learner, (fragment, version, self.sendings[name]))

    # Recorded and drawn durations

    def _find_recorded_process(self, learner: int) -> int:
        """Return the number of the parent's process that corresponds to the learner's present one."""
        return self.measured.translate_process_number(learner, self.process_numbers.get(learner, 1))

    def _find_recorded_ns(self, kind: str, learner: int, key: Hashable) -> int | None:
        """Return a duration of this epoch, or else the latest one with this key."""
        for epoch in self._epochs:
            duration_ns = epoch.tables[kind].get((learner, key))
            if duration_ns is not None:
                return duration_ns
        return None

    def _take_ns(self, kind: str, learner: int, key: Any) -> int:
        """Return a duration, and count it as used. `MeasuredDurations` lists each ``kind`` with its ``key``.

        After `reseed`, a random step or message is drawn from the parent's model. Otherwise the duration is the
        recorded one, or a draw from similar ones if the tape lacks it.
        """
        self.used[kind] += 1
        if kind == "step" and self._step_model is not None:
            return self._step_model.step_ns(learner, key)
        if kind in _DIRECTIONS and self._delay_model is not None:
            # The draw is named by the message and not by its count, so that it has the same delay in both arms of
            # an effect.
            draw = rng.sub_seed(learner, kind, *_spread_key(key)) % 2**63
            return self._delay_model.message_ns(learner, _DIRECTIONS[kind], message=None, count=draw)

        if kind != "step" or not self._was_interrupted(learner, key):
            recorded_ns = self._find_recorded_ns(kind, learner, key)
            if recorded_ns is not None:
                return recorded_ns
        return self._draw_ns(kind, learner, key)

    def _take_wait_ns(self, kind: str, learner: int, n: int, work: float) -> int | None:
        """Return a wait within the recorded or drawn step that `step_ns` takes; None if the tape does not have it."""
        wait_ns = self._find_recorded_ns(kind, learner, n)
        if wait_ns is None or self._was_interrupted(learner, n):
            wait_ns = self._pick_sample_ns(kind, learner, n, stream="step")
        return None if wait_ns == UNSET else round(wait_ns * work)

    def _was_interrupted(self, learner: int, n: int) -> bool:
        """Return whether this process was killed in this step, of which the tape then has only the repetition."""
        return (learner, n, self.process_numbers.get(learner, 1)) in self.measured.interrupted_steps

    def _draw_ns(self, kind: str, learner: int, key: Hashable) -> int:
        """Return a random one of `_choose_samples`, but no less than the lower bound that the tape has for this key."""
        self.drawn[kind] += 1
        duration_ns = self._pick_sample_ns(kind, learner, key, stream=kind)
        return max(duration_ns, self.measured.lower_bounds_ns.get((kind, learner, key), duration_ns))

    def _pick_sample_ns(self, kind: str, learner: int, key: Hashable, stream: str) -> int:
        """Return one of `_choose_samples`, by the random numbers of the kind ``stream``."""
        name = self.epoch, kind, learner
        if name not in self._samples:
            self._samples[name] = self._choose_samples(kind, learner)
        samples_ns = self._samples[name]
        uniform = rng.uniform(self._seed, _DRAWN_KINDS.index(stream), learner + 1, *_spread_key(key))
        return samples_ns[int(uniform * len(samples_ns))]

    def _choose_samples(self, kind: str, learner: int) -> list[int]:
        """Return the durations to draw from: the learner's own, else the median learner's, else one default.

        A start is drawn from the restarts of all learners, if there are any. A message without samples of its own
        learner takes the latency of its link.
        """
        if kind == "start":  # first processes start all at once and with cold caches, unlike later ones
            restarts_ns = [
                duration
                for epoch in self._by_epoch
                for (_learner, number), duration in epoch.tables[kind].items()
                if number != 1
            ]
            if restarts_ns:
                return restarts_ns
        for epoch in self._epochs:
            if samples_ns := epoch.list_samples(kind, learner):
                return samples_ns
        if kind in _DIRECTIONS:
            return [self.get_link(learner, _DIRECTIONS[kind]).latency_ns]
        for epoch in self._epochs:
            if samples_ns := epoch.list_typical_samples(kind):
                return samples_ns
        return [_UNMEASURED_NS.get(kind, self.measured.delay_ns)]


def _spread_key(key: Any) -> tuple[int, ...]:
    """Return the numbers of a duration's key, which is one number or a tuple."""
    if isinstance(key, tuple):
        return tuple(map(int, key))
    return (int(key),)
