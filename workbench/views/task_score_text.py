"""Task scores in words, for the terminal and for pages."""

import math
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from workbench.analysis.compare.task_scores import ComparedMetric, ComparedScore

STDERR_NOTE = "± is the standard error over a task's documents. It leaves out the noise of training's seeds."


def format_score(value: float, stderr: float | None) -> str:
    """Return a score with four digits, and its standard error with two.

    >>> format_score(0.25, 0.00432), format_score(123456.0, None)
    ('0.2500 ± 0.0043', '1.235e+05')
    """
    text = f"{value:#.4g}".removesuffix(".")
    if stderr is None or math.isnan(stderr):
        return text
    return f"{text} ± {stderr:.2g}"


def state_chance(chance: float) -> str:
    """Return the warning for a score that is no better than ``chance``, the score of random guesses."""
    return f"no better than chance ({chance:.4g})"


def name_metric(name: str, better: str | None) -> str:
    """Return the name of a score with an arrow in its better direction, as lm-eval's tables have it."""
    if better == "higher":
        return f"{name} ↑"
    if better == "lower":
        return f"{name} ↓"
    return name


def describe_compared(score: ComparedScore | None) -> list[str]:
    """Return the lines of a run's cell in a comparison: its score and difference, and then any warnings."""
    if score is None:
        return ["not scored"]
    lines = [format_score(score["value"], score["stderr"])]
    if score["difference"] is not None:
        lines[0] += f" ({score['difference']:+.3g})"
    if score["at_chance"] and score["chance"] is not None:
        lines.append(state_chance(score["chance"]))
    if not score["is_comparable"]:
        lines.append(f"not comparable: {score['setup']}")
    return lines


def describe_setup(metric: ComparedMetric) -> str:
    """Return the conditions of a task, such as its few-shot examples, in the first run that has a score."""
    return next(score["setup"] for score in metric["runs"] if score is not None)
