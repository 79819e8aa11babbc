"""Evaluator process: it reads one consistent set of committed versions and reports their validation loss."""

import threading
import time
from contextlib import closing
from functools import cached_property
from pathlib import Path

import numpy as np

from workbench.algorithms.fragment_slots import FragmentSlots, RuleMemory, read_eval_params, read_slots
from workbench.datasets import corpus_of
from workbench.engine.processes import child
from workbench.engine.processes.arguments import ProcessArguments
from workbench.engine.processes.evaluation_backlog import EvaluationBacklog
from workbench.engine.run_files import read_config
from workbench.engine.transport.control_link import ProcessLink
from workbench.engine.watchdog.compilations import mark_compilations
from workbench.engine.watchdog.scripts import leave_to_script_limits
from workbench.errors import ConfigError
from workbench.host.compile_cache import compiled
from workbench.supervisor.messages import EvaluatedMessage, EvaluateMessage, FromEvaluator, MissedMessage, ToEvaluator
from workbench.tape.local_slots import working_folder
from workbench.tape.run_folder import RunFolder
from workbench.training.checkpoints.checkpoint_files import load_initial
from workbench.training.devices.placement import available
from workbench.training.program import TrainingProgram, enable_compile_cache
from workbench.training.programs import open_program
from workbench.training.script.devices import NO_DEVICES
from workbench.training.script.errors import ScriptError
from workbench.training.script.program import ScriptProgram
from workbench.training.tensors.initial_weights import fragmentation_of
from workbench.training.trainer import Program
from workbench.utils import work_marks


def main(link: ProcessLink[FromEvaluator, ToEvaluator], arguments: ProcessArguments) -> int:
    """Answer requests for evaluations of the run ``arguments["run"]`` until told to close."""
    try:
        enable_compile_cache(compiled())
        mark_compilations()
        evaluator = Evaluator(Path(arguments["run"]))
        with leave_to_script_limits(evaluator.config):
            _serve(link, evaluator, arguments)
    except ScriptError as error:
        link.send({"failed": str(error), "script_error": error.code})
        return 2
    except ConfigError as error:
        link.send({"failed": str(error)})
        return 2
    except Exception as error:
        link.send({"failed": child.last_line(error)})
        raise
    return 0


def _serve(link: ProcessLink[FromEvaluator, ToEvaluator], evaluator: Evaluator, arguments: ProcessArguments) -> None:
    link.send({"up": True})
    backlog = EvaluationBacklog(evaluator.weights, 4 * sum(evaluator.sizes), time.monotonic)
    # A link is not thread-safe, so the receiving thread gets one of its own on the same socket.
    threading.Thread(target=_receive, args=(link.split_reader(), backlog), daemon=True).start()

    with work_marks.working("evaluator", kind=None):
        program = evaluator.program
    if isinstance(program, TrainingProgram):
        program.on_validation_batch = work_marks.advance
    elif isinstance(program, ScriptProgram) and any(program.description.device_counts) and available(program.config):
        program.evaluator_variables = {} if arguments["has_devices"] else NO_DEVICES
    with closing(evaluator):
        for answered, waiting in enumerate(iter(backlog.take, None)):
            with work_marks.working("evaluator", kind="evaluation", step=answered):
                answer = evaluator.answer(waiting.request, waiting.weights)
            link.send(answer)
            link.drain()  # nothing else would send the rest of a large answer while this waits for a request


def _receive(link: ProcessLink[FromEvaluator, ToEvaluator], backlog: EvaluationBacklog) -> None:
    try:
        for message in child.orders(link):
            if "evaluate" in message:
                backlog.put(message)
    finally:
        work_marks.mark_loop(work_marks.Phase.IDLE)
        link.close()
        backlog.close()


class Evaluator:
    """Committed fragments of a run, and their loss. A learner that evaluates passes its own ``program``."""

    def __init__(self, run: Path, program: Program | None = None) -> None:
        if program is not None:
            self.program = program
        self.run = run
        self.config = read_config(run)
        fragmentation = fragmentation_of(self.config, run) if program is None else program.fragmentation
        self.sizes = fragmentation.sizes
        self._working = working_folder(RunFolder(run))
        self._memory = RuleMemory(self._working.memory)

    @cached_property
    def program(self) -> Program:
        return open_program(self.config, corpus_of(self.config, self.run), self.run)

    @cached_property
    def _slots(self) -> list[FragmentSlots]:
        return read_slots(self._working.slots, self.sizes)

    def close(self) -> None:
        if "program" in vars(self):
            self.program.close()

    def answer(
        self, request: EvaluateMessage, copied: list[np.ndarray] | None = None
    ) -> EvaluatedMessage | MissedMessage:
        """Return the loss of the requested versions, or ``missed`` if one was overwritten and not ``copied``."""
        began = time.monotonic()
        weights = copied or self.weights(request["versions"])
        if weights is None:
            return {"missed": request["evaluate"]}
        scores = self.program.scores(weights)
        return {
            "evaluated": request["evaluate"],
            "versions": request["versions"],
            "tokens": request["tokens"],
            "loss": scores.loss,
            **scores.detail,
            "seconds": time.monotonic() - began,
        }

    def weights(self, versions: list[int]) -> list[np.ndarray] | None:
        """Return copies (size,) of the params at which exactly these versions are judged, None if one is gone."""
        if not any(versions):
            return load_initial(self.run, self.sizes)
        fragments = []
        for p, (slots, version) in enumerate(zip(self._slots, versions, strict=True)):
            values = read_eval_params(slots, self._memory, p, version)
            if values is None:
                return None
            fragments.append(values)
        return fragments
