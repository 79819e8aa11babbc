"""The page of the commands, from their parsers."""

import argparse
from collections import defaultdict
from collections.abc import Iterator

from docs.make.reference.markdown import MADE, inline, listed, table
from workbench.cli.main import FIRST_COMMANDS, VERBS, build_parser

SHARED_BY_MIN = 3
"""Commands that must have a flag, with the same help, for it to be printed only once."""


def commands() -> Iterator[str]:
    """Commands with their help."""
    yield f"# Commands\n\n{MADE}\n"
    yield "## Start with these\n\n`RUN` is the folder of a run, such as `runs/first`.\n\n| type | to |\n|---|---|"
    yield from (f"| `workbench {command}` | {purpose} |" for command, purpose in FIRST_COMMANDS.items())
    yield "\n## All commands\n\n| command | |\n|---|---|"
    yield from (f"| [`{verb}`](#workbench-{verb}) | {line} |" for verb, line in VERBS.items())
    yield "\n[Troubleshooting](../start/questions.md#exit-codes) explains the exit codes."
    parsers = {verb: build_parser(verb) for verb in VERBS}
    verbs_with = defaultdict(list)
    for verb, parser in parsers.items():
        for flag in _flags(parser):
            verbs_with[_row(flag)].append(verb)
    shared = [row for row, verbs in verbs_with.items() if SHARED_BY_MIN <= len(verbs) < len(parsers)]
    yield """
## Shared flags

Every command has `--help`, `--json` to print only JSON, and `--debug` to show the traceback of an error."""
    yield table(("flag", "meaning", "commands"), ((*row, listed(verbs_with[row])) for row in shared))
    for verb, parser in parsers.items():
        yield f"\n## workbench {verb}\n"
        names = [flag.option_strings[0] for flag in _flags(parser) if _row(flag) in shared]
        for flag in _flags(parser):
            if len(verbs_with[_row(flag)]) >= SHARED_BY_MIN:
                flag.help = argparse.SUPPRESS
        yield f"```text\n{parser.format_help().strip()}\n```"
        if names:
            yield f"\nIt also takes these [shared flags](#shared-flags): {listed(names)}."


def _flags(parser: argparse.ArgumentParser) -> list[argparse.Action]:
    """Return the optional flags that the help of a command shows."""
    shown = (action for action in parser._actions if action.help != argparse.SUPPRESS)
    return [action for action in shown if action.option_strings and not action.required]


def _row(flag: argparse.Action) -> tuple[str, str]:
    usage = f"{', '.join(flag.option_strings)} {flag.metavar or ''}"
    return f"`{usage.strip()}`", inline(flag.help or "")
