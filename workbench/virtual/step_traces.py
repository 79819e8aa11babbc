"""Reader of the file ``virtual.trace``, which has one step time on each line: ``seconds`` or ``learner,seconds``."""

import re
from itertools import chain

from workbench.errors import ConfigError
from workbench.utils.files import read_text

ANY_LEARNER = -1
"""Key of the step times for the learners that a trace does not name."""
STEP_S_MIN = 1e-6
STEP_S_MAX = 1e5


def read_trace(path: str) -> dict[int, list[float]]:
    """Return the step times of a trace [s] by learner.

    `ANY_LEARNER` has those of the lines without a learner. If every line names one, it has those of all lines.

    Raises
    ------
    ConfigError
        The file is missing or empty, a line has neither form or may have a decimal comma, or a time is out of range.
    """
    lines = read_text(path, "virtual.trace =").splitlines()
    step_times_s: dict[int, list[float]] = {}
    for number, line in enumerate(lines, start=1):
        if line.strip():
            learner, step_s = _parse_line(line, place=f"{path} line {number}")
            step_times_s.setdefault(learner, []).append(step_s)
    if not step_times_s:
        raise ConfigError(f"{path} holds no durations; one number of seconds per line is expected")

    _refuse_decimal_commas(path, lines)
    if ANY_LEARNER not in step_times_s:
        step_times_s[ANY_LEARNER] = list(chain(*step_times_s.values()))
    return step_times_s


def _parse_line(line: str, place: str) -> tuple[int, float]:
    """Return the learner and the step time [s] of one line. An error names the line by ``place``."""
    learner_text, comma, seconds_text = line.rpartition(",")
    learner = ANY_LEARNER
    try:
        step_s = float(seconds_text)
        if comma:
            learner = int(learner_text)
            if learner < 0:
                raise ValueError(line)
    except ValueError as error:
        raise ConfigError(f"{place}: {line.strip()!r} is not 'seconds' or 'learner,seconds'") from error

    if not STEP_S_MIN <= step_s <= STEP_S_MAX:
        raise ConfigError(f"{place}: a step of {step_s} s; allowed: {STEP_S_MIN:g} to {STEP_S_MAX:g}")
    return learner, step_s


def _refuse_decimal_commas(path: str, lines: list[str]) -> None:
    """Refuse ``0,25``, which may mean a quarter of a second if no line of the trace has a decimal point."""
    if any("." in line for line in lines):
        return
    for number, line in enumerate(map(str.strip, lines), start=1):
        match = re.fullmatch(r"(\d+),(\d+)", line)
        if match:
            learner, seconds = match.groups()
            raise ConfigError(
                f"{path} line {number}: {line!r} has two readings; write {learner}.{seconds} for a step of that many "
                f"seconds, or {learner},{seconds}.0 for {int(seconds)} s of learner {learner}",
                key="virtual.trace",
            )
