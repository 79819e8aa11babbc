"""Microbenchmarks of a machine: speed of the jitted step alone, of a merge and of the wire, all without a run.

For the step, as many processes as learners make the same steps at the same time. They are started like learners
(niceness, memory settings, threads, cores), but send, merge and write nothing. Merge and wire are compared with a plain
copy of the same bytes.
"""

import os
import resource
import tempfile
import time
from collections.abc import Callable
from contextlib import AbstractContextManager, closing
from pathlib import Path
from statistics import median
from timeit import timeit
from typing import Any, NamedTuple, TypedDict, final

import numpy as np

from workbench.algorithms.fragments import Fragmentation, TensorSpec
from workbench.algorithms.jit import aligned
from workbench.algorithms.merging import MergeRow, MergeSettings
from workbench.algorithms.syncer_arithmetic import SyncerArithmetic
from workbench.config import RunConfig, from_toml, to_toml
from workbench.engine.processes.affinity import check_cores, place_of
from workbench.engine.processes.arguments import ProcessArguments
from workbench.engine.processes.launchers import ProcessSpec, begin
from workbench.engine.runtime_folder import RuntimeFolder
from workbench.engine.transport.control_link import ProcessLink
from workbench.engine.transport.learner_end import LearnerWire
from workbench.engine.transport.syncer_end import SyncerWire
from workbench.errors import ConfigError
from workbench.protocol.messages import BULK, Fragment
from workbench.protocol.records import label_of, process_of
from workbench.supervisor.messages import FailedMessage, ReadyMessage
from workbench.training.devices.process_setup import LEARNER, process_variables
from workbench.training.learner_arithmetic import LearnerArithmetic

PARAMETERS = 1 << 22
SIDE = 512
TURNS = 5
ARRIVE_LIMIT_S = 30.0
START_LIMIT_S = 300.0
GRACE_S = 120.0
"""Extra time for a measurement: one step of a large model [s]."""
PATIENCE_S = 3600.0


class Microbenchmark(NamedTuple):
    """Throughput of an operation and of ``numpy.copyto`` [bytes/s], and the operation's duration [s]; best of N."""

    bytes_per_s: float
    copy_bytes_per_s: float
    seconds: float

    @property
    def ratio(self) -> float:
        return self.bytes_per_s / self.copy_bytes_per_s


def merging(config: RunConfig) -> Microbenchmark:
    """Measure a merge with its outer step: it reads contributions, Theta and outer state, and writes Theta and state.

    There is one contribution for each learner, to one fragment of `PARAMETERS` parameters, by the configured merge rule
    and outer optimiser, digests included.
    """
    count = config.learners
    tensors = tuple(
        TensorSpec(f"matrix{i:02}", (SIDE, SIDE), "float32", "matrix") for i in range(PARAMETERS // SIDE**2)
    )
    generator = np.random.default_rng(0)
    theta = generator.standard_normal(PARAMETERS, np.float32)
    arithmetic = SyncerArithmetic(Fragmentation(tensors, (0,) * len(tensors), 1), [theta])
    noise = (np.float32(0.01) * generator.standard_normal(PARAMETERS, np.float32) for _ in range(count))
    rows = [MergeRow(learner, theta + more, 1.0, 0) for learner, more in enumerate(noise)]
    settings = MergeSettings(config.merge, config.outer, outer_momentum=config.outer_momentum)

    def merge() -> None:
        arithmetic.merge(0, 1, rows, settings)

    return _by_turns(merge, (count + 4) * theta.nbytes)


def wire() -> Microbenchmark:
    """Measure the transfer of a fragment of `PARAMETERS` parameters from a learner to the syncer, on one machine."""
    folder = RuntimeFolder.create()
    try:
        with (
            closing(SyncerWire("bench", [PARAMETERS], folder=folder.path)) as syncer,
            closing(LearnerWire("bench", [PARAMETERS], 0, 1, str(folder.path))) as learner,
        ):
            learner.connect()
            _until(lambda: (syncer.poll(1), learner.poll(1), learner.opened())[2])
            values = np.ones(PARAMETERS, np.float32)
            message = Fragment(0, 0, 0, 1, 1, 1, "f32", 0, values.nbytes, 1, 1, learner=0, incarnation=1, clock=(1,))

            def send() -> None:
                learner.send(learner.connection, BULK, message, values)
                for _, messages in _until(lambda: (learner.poll(0), syncer.poll(1))[1]):
                    assert isinstance(messages, Fragment)
                    assert syncer.payload(messages.handle).nbytes == values.nbytes
                    syncer.release(messages.handle)
                learner.poll(0)

            for _ in range(6):
                send()  # warm-up: the first write to a slot pays for its page faults
            return _by_turns(send, 2 * values.nbytes)
    finally:
        folder.remove()


def _until(ask: Callable[[], list[Any]]) -> list[Any]:
    end = time.monotonic() + ARRIVE_LIMIT_S
    while not (messages := ask()):
        if time.monotonic() > end:
            raise TimeoutError(f"nothing came over the wire within {ARRIVE_LIMIT_S:g} s")
    return messages


def _by_turns(what: Callable[[], None], moved_bytes: int) -> Microbenchmark:
    """Time ``what``, which moves ``moved_bytes``, interleaved with a plain copy; keep the best of `TURNS` runs."""
    source = aligned((PARAMETERS,))
    target = aligned((PARAMETERS,))
    source[:] = target[:] = 1.0
    what()
    turns = [(timeit(what, number=1), timeit(lambda: np.copyto(target, source), number=1)) for _ in range(TURNS)]
    fastest_s, copy_s = map(min, zip(*turns, strict=True))
    return Microbenchmark(moved_bytes / fastest_s, 2 * source.nbytes / copy_s, fastest_s)


class StepMeasurements(NamedTuple):
    """Result of one process: monotonic time of the begin and of the end of each step [ns], tokens of one step.

    ``peak_bytes`` is the peak resident set size of the process.
    """

    ends_ns: list[int]
    tokens: int
    peak_bytes: int
    pid: int

    @property
    def steps_s(self) -> list[float]:
        return [(end - begin) / 1e9 for begin, end in zip(self.ends_ns, self.ends_ns[1:], strict=False)]

    @property
    def tokens_per_s(self) -> float:
        spent_s = (self.ends_ns[-1] - self.ends_ns[0]) / 1e9
        return (len(self.ends_ns) - 1) * self.tokens / spent_s


class MeasureMessage(TypedDict):
    """Order to step for a time."""

    seconds: float


@final
class MeasuredMessage(TypedDict):
    """Answer with the fields of `StepMeasurements`."""

    ends_ns: list[int]
    tokens: int
    peak_bytes: int
    pid: int


type FromReference = ReadyMessage | MeasuredMessage | FailedMessage


class ReferenceFailed(RuntimeError):
    """A process of the step benchmark exited or timed out."""


class ReferenceWorkers(AbstractContextManager["ReferenceWorkers"]):
    """Processes that run training steps on request, by default one for each learner of the configuration.

    `ReferenceFailed` has the last line of a process that ended.
    """

    def __init__(self, config: RunConfig, learners: int | None = None) -> None:
        check_cores(config)
        toml = to_toml(config)
        self._folder = tempfile.TemporaryDirectory(prefix="workbench-reference-")
        self._log = Path(self._folder.name) / "interpreter.log"
        self._orders = [
            ProcessSpec(
                "reference",
                label_of(process_of(learner)),
                f"{self._folder.name}/{learner}.log",
                place_of(config, learner),
                process_variables(config, LEARNER, learner),
                {"config": toml, "learner": learner},
            )
            for learner in range(config.learners if learners is None else learners)
        ]
        self._links: list[ProcessLink[MeasureMessage, FromReference]]
        self._process, self._links = begin(self._orders, self._log)
        try:
            self._answers(START_LIMIT_S)
        except BaseException:
            self.close()
            raise

    def measure(self, seconds: float) -> list[StepMeasurements]:
        for link in self._links:
            link.send({"seconds": seconds})
        return [StepMeasurements(**answer) for answer in self._answers(seconds + GRACE_S) if "ends_ns" in answer]

    def _answers(self, limit_s: float) -> list[ReadyMessage | MeasuredMessage]:
        answers = []
        for link, order in zip(self._links, self._orders, strict=True):
            began = time.monotonic()
            answer = link.receive(limit_s)
            if answer is None:
                why = self._last_line(order) or f"no answer within {time.monotonic() - began:.0f} s"
                raise ReferenceFailed(f"the step alone could not be measured: {order.label}: {why}")
            if "failed" in answer:
                raise ConfigError(answer["failed"])
            answers.append(answer)
        return answers

    def _last_line(self, order: ProcessSpec) -> str:
        for path in (Path(order.log), self._log):
            if path.exists() and (text := path.read_text(errors="replace").strip()):
                return text.rpartition("\n")[2]
        return ""

    def close(self) -> None:
        for link in self._links:
            link.close()
        self._process.kill()
        self._process.wait()
        self._folder.cleanup()

    def __exit__(self, *raised: object) -> None:
        self.close()


class StepThroughput(NamedTuple):
    """Speed of the step alone with a number of learners.

    ``tokens_per_s`` is the median over the learners, ``tokens_per_s_all`` their sum. ``step_s`` and ``step_p95_s`` are
    the median and the 95th percentile over all steps [s], ``peak_bytes`` the largest peak of a process.
    """

    learners: int
    tokens_per_s: float
    tokens_per_s_all: float
    step_s: float
    step_p95_s: float
    peak_bytes: int


def rates_of(measured: list[StepMeasurements]) -> StepThroughput:
    rates = [sample.tokens_per_s for sample in measured]
    steps = sorted(step for sample in measured for step in sample.steps_s)
    return StepThroughput(
        len(measured),
        median(rates),
        sum(rates),
        median(steps),
        steps[min(len(steps) - 1, int(0.95 * len(steps)))],
        max(sample.peak_bytes for sample in measured),
    )


def main(link: ProcessLink[FromReference, MeasureMessage], arguments: ProcessArguments) -> int:
    """Step as ``arguments["learner"]`` of ``arguments["config"]`` (TOML) for the time in each request."""
    try:
        arithmetic = _make(arguments["config"], arguments["learner"])
    except ConfigError as error:
        link.send({"failed": str(error)})
        return 2
    n = 0
    link.send({"ready": True})
    while (asked := link.receive(PATIENCE_S)) is not None:
        ends = [time.monotonic_ns()]
        tokens = 0
        while ends[-1] - ends[0] < asked["seconds"] * 1e9:
            n += 1
            tokens = arithmetic.step(n, n).tokens
            ends.append(time.monotonic_ns())
        link.send({"ends_ns": ends, "tokens": tokens, "peak_bytes": peak_bytes(), "pid": os.getpid()})
    return 0


def _make(toml: str, learner: int) -> LearnerArithmetic:
    """Return a learner's arithmetic with its step compiled and every buffer touched."""
    from workbench.engine.learner.process import compiled_arithmetic  # JAX is for the measuring processes
    from workbench.training.tensors.initial_weights import initial_weights

    config = from_toml(toml)
    arithmetic = compiled_arithmetic(config, learner)
    arithmetic.state.load(initial_weights(config))
    arithmetic.publisher.publish()
    return arithmetic


def peak_bytes(pid: int | str = "self") -> int:
    """Return the peak resident set size (VmHWM) of a process [bytes]; 0 if the system does not report it.

    Memory shared with the parent of a fork counts.
    """
    try:
        text = Path(f"/proc/{pid}/status").read_text(errors="replace")
    except OSError:  # macOS has no /proc, and counts in bytes
        return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss if pid == "self" else 0
    peaks_kib = [line.split()[1] for line in text.splitlines() if line.startswith("VmHWM:")]
    return int(peaks_kib[0]) * 1024 if peaks_kib else 0
