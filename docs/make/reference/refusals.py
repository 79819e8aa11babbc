"""The page of refusals and warnings, from their codes and from the checks of a configuration."""

from annotationlib import Format, get_annotations
from collections.abc import Iterator
from types import ModuleType
from typing import Any

from docs.make.reference.declarations import codes, constants, paragraphs
from docs.make.reference.markdown import MADE, code_list, inline, listed, table
from workbench.config import combinations, load, validate
from workbench.config.keys import SETTINGS
from workbench.config.script_limits import OWNED_BY_SCRIPT, check_abilities, why_ignored
from workbench.errors import ConfigError
from workbench.training.script import errors, length, placeholder_trials, run_warnings, start_warnings
from workbench.training.script.file_view import changed_files, protection, unguarded
from workbench_loop.codes import REFUSALS, WARNINGS
from workbench_loop.script_warnings import FILE_NAME

RUN_WARNINGS = {
    name: function
    for module in (length, start_warnings, run_warnings, changed_files)
    for name, function in vars(module).items()
    if name.endswith("_warning") and function.__module__ == module.__name__
}
"""Functions whose docstring has a condition in its first paragraph, and the advice in its second."""


def refusals() -> Iterator[str]:
    yield f"""# Refusals and warnings

{MADE}

The workbench refuses what would make a run silently wrong, with a one-line message that says what to change. In Python
that is a `wb.ConfigError`. The limits of an answer are [caveats](caveats.md).

## Refusals of a script

If a copy of [your script](../train/own-loop.md) cannot go on, the `code` of the error is one of these:"""
    yield code_list(codes(errors))
    yield "\nThe script's log has each refusal of the client, with its code in brackets:"
    yield code_list(REFUSALS)
    yield "\n### Placeholders\n\nBefore a new run or a sweep trains, further trials each change one value."
    yield _rules(placeholder_trials, start=2)
    yield "\n### Writes of native code"
    yield _rules(protection, start=2)
    yield "\nBefore Linux 5.19, or without Landlock, the kernel cannot deny the writes of a question or a sweep."
    yield _rules(unguarded, start=1)
    yield f"""
## Warnings about a script

The warnings from the trial are shown at the start of the run, and all others at its end. Each copy also writes its own
to `{FILE_NAME}` in its folder, and with their codes to its log. Look there for the later warnings of a
standalone learner, and on Ray in the learner's log."""
    yield code_list(WARNINGS)
    yield table(("the run also warns if", "advice"), map(_warning, RUN_WARNINGS.values()))
    yield """
## Settings that a script refuses

[Differences](differences.md) has the methods, faults and commands that do not work with a script."""
    yield table(("settings", "reason"), ((_keys(start), reason) for start, reason in OWNED_BY_SCRIPT.items()))
    yield "\nA script without `evaluate=` and `scheduler=`, which ignores `learner.rate_scale`, is refused with:\n"
    for values in ({"until.loss": 2.0}, {"inner.learning_rate": 0.5}):
        yield f"- {_message(values, is_able=False)}"
    yield "\nA very small factor is refused for any script:\n"
    yield f"- {_message({'inner.learning_rate': 0.001}, is_able=True)}"
    yield "\n## Settings that conflict\n\nThe parts of some methods need more, which their messages say."
    yield table(("with", "the setting", "must be", "because"), _requirements())


def _rules(module: ModuleType, start: int) -> str:
    """Return the docstring of a module as Markdown, from the paragraph ``start`` on."""
    return "\n" + "\n\n".join(paragraphs(module)[start:]).replace("``", "`")


def _warning(function: Any) -> tuple[str, str]:
    condition, advice = map(inline, paragraphs(function)[:2])
    return condition.removeprefix("Return a line if ").removesuffix(', else "".'), advice


def _keys(start: str) -> str:
    keys = [key for key in SETTINGS if key.startswith(start)]
    if not start.endswith("."):
        return listed(keys)
    taken = [key for key in keys if not why_ignored(key)]
    return f"`{start}*` but {listed(taken)}" if taken else f"`{start}*`"


def _message(values: dict[str, float], is_able: bool) -> str:
    config = load().set({"script.command": ["python", "train.py"], **values})
    try:
        check_abilities(config, evaluates=is_able, reads_rate_scale=is_able)
    except ConfigError as error:
        return f'"{error}"'
    raise AssertionError(f"a script now takes {values}")


def _requirements() -> Iterator[tuple[str, ...]]:
    for module in (combinations, validate):
        docstrings = constants(module)
        for name in (
            name for name, kind in get_annotations(module, format=Format.STRING).items() if kind == "Requirements"
        ):
            subject = inline(docstrings[name]).removeprefix("Requirements of ").rstrip(".")
            for key, (allowed, reason) in getattr(module, name).items():
                values = " or ".join("unset" if value == "" else f"`{value}`" for value in allowed)
                yield subject, f"`{key}`", values, reason
                subject = ""
