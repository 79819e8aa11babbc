"""The end of a script's run: one copy leaves its loop with the final weights, so that the code after it runs once.

A learner of this machine stays for that. If there is none, this is the module of a process that starts a new copy.

That copy runs on the syncer's host, and takes the ``carry`` objects and integer buffers from a final checkpoint.
"""

from pathlib import Path

from workbench.datasets import corpus_of
from workbench.engine.processes.arguments import ProcessArguments
from workbench.engine.run_files import read_config
from workbench.engine.transport.control_link import ProcessLink
from workbench.errors import ConfigError
from workbench.supervisor.messages import FromLearner, ToLearner
from workbench.tape.checkpoints.weights import stored_weights
from workbench.tape.errors import TapeError
from workbench.training.script.program import ScriptProgram
from workbench.training.script.start import as_fragments
from workbench.training.trainer import Trainer


def main(link: ProcessLink[FromLearner, ToLearner], arguments: ProcessArguments) -> int:
    """Finish the script of the run ``arguments["run"]`` in a new copy."""
    return finish_script(link, Path(arguments["run"]), None)


def finish_script(link: ProcessLink[FromLearner, ToLearner], run: Path, trainer: Trainer | None) -> int:
    """Give a trainer's copy, or a new one, the weights of a run that is over; return the exit code."""
    link.send({"finish_begun": True})
    try:
        config = read_config(run)
        program = ScriptProgram(config, corpus_of(config), run)
        program.finish(as_fragments(stored_weights(run).params, program.description, config), trainer)
    except (ConfigError, TapeError) as error:
        link.send({"finish_failed": str(error)})
        return 2
    link.send({"finish_done": True})
    return 0
