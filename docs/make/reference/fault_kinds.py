"""The page of the kinds of fault."""

from collections.abc import Iterator

from docs.make.reference.markdown import MADE
from workbench.faults.kinds import FAULTS, FOR, LASTING_KINDS, PARTS, FaultParameter


def fault_kinds() -> Iterator[str]:
    """Kinds of fault with their keys and defaults."""
    yield f"""# Fault kinds

{MADE} [Faults](faults.md) shows how to use them.

Each fault in a scenario has a `kind`, and one of `at_s`, `at_round` and `at_merge`. It also names a `learner`,
unless it is `add` or a fault of the syncer. To repeat a fault, give it `every_s` and `times`. A `late` fault applies at
the start of the run, so it has no `at_` key and cannot be repeated.

Each key is listed with its default value, followed by the allowed values in brackets. A fault that can last until it
is healed does so by default, unless it repeats: its `for_s` is then 3.

| kind | effect | keys | available to `--chaos` |
|---|---|---|---|"""
    for kind, row in FAULTS.items():
        keys = "; ".join(f"`{parameter.key}` {_values(_as_default(parameter, kind))}" for parameter in row.parameters)
        yield f"| `{kind}` | {row.does} | {keys} | {'yes' if row.drawn else 'no'} |"


def _as_default(parameter: FaultParameter, kind: str) -> FaultParameter:
    """Return a parameter with the value that a single fault has if it leaves the parameter out."""
    return parameter._replace(usual=0.0) if parameter == FOR and kind in LASTING_KINDS else parameter


def _values(parameter: FaultParameter) -> str:
    """Return the usual value of a fault's parameter, and the others."""
    if isinstance(parameter.usual, bool):
        return str(parameter.usual).lower()
    if isinstance(parameter.usual, str):
        return f"{parameter.usual} ({', '.join(PARTS)})"
    usual = "random" if parameter.usual < parameter.low else f"{parameter.usual:g}"
    return f"{usual} ({parameter.low:g} to {parameter.high:g})"
