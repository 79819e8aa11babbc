"""The check that the runs of a sweep with one script and one seed begin alike, so that they can be compared."""

import logging
from collections.abc import Hashable
from pathlib import Path

from workbench.analysis.run_sets.sweep_files import RESULT
from workbench.config import RunConfig
from workbench.errors import ConfigError
from workbench.training.script.start import ScriptDescription, description_path, load_description
from workbench_loop.loaded_files import find_differing_files, format_paths

logger = logging.getLogger(__name__)


class SharedStarts:
    """The first run of each command and seed, with which the later ones are compared."""

    def __init__(self) -> None:
        self._firsts: dict[Hashable, tuple[Path, ScriptDescription]] = {}
        self._has_warned = False

    def check(self, config: RunConfig, run: Path) -> None:
        """Raise `ConfigError` if a run has resumed from elsewhere than the first; both are then trained again."""
        if not (config.script.command and description_path(run).exists()):
            return
        other = load_description(run)
        key = (config.script.command, config.script.cwd, config.seed)
        first_run, first = self._firsts.setdefault(key, (run, other))
        if not (first.start and first.loop and other.start and other.loop):
            return
        has_moved = (first.loop.first, first.start.schedules) != (other.loop.first, other.start.schedules)
        has_same_weights = first.weights_digest == other.weights_digest
        has_same_opt_state = first.start.opt_state_digest == other.start.opt_state_digest
        if not has_moved and has_same_weights and has_same_opt_state:
            return
        paths = find_differing_files(first.start.files, other.start.files)
        if paths or has_moved:
            for folder in (first_run, run):
                (folder / RESULT).unlink(missing_ok=True)
            raise ConfigError(
                f"the runs {first_run.name} and {run.name} cannot be compared: their script has resumed from different "
                f"states of {format_paths(paths) or 'its checkpoint'}; let it load a file that nothing writes during "
                "the sweep, and save to {folder}",
                code="conflict",
                key="script.command",
            )
        if not self._has_warned:
            self._has_warned = True
            logger.warning(
                "runs of one seed began with different weights or opt_states, which adds to their differences; "
                "seed the script's own generator, and load no file that changes during the sweep"
            )
