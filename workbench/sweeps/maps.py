"""Maps: studies of two settings, in which the values of a choice are compared within each regime."""

from collections.abc import Sequence
from typing import NamedTuple

import xarray as xr

from workbench.analysis.compare.judge import LAST_LOSS
from workbench.errors import ConfigError
from workbench.sweeps.pairs import find_dimension
from workbench.sweeps.parity import read_margin
from workbench.sweeps.regimes import Regime, judge_cell
from workbench.sweeps.value_names import name_value
from workbench.sweeps.varied_settings import VariedSetting, find_varied_settings
from workbench.sweeps.verdict_inputs import list_varied_keys
from workbench.sweeps.verdict_result import Verdict
from workbench.sweeps.verdicts import judge_setting, verdicts_along


class StudyMap(NamedTuple):
    """A judged map.

    Attributes
    ----------
    choice_key, regime_key : str
        The dimension whose values are compared, and the one at each of whose values that is done.
    quantity : str
        The compared variable in words, with its unit.
    regimes : list of Regime
        One for each value of ``regime_key``.
    varied : tuple of VariedSetting
        All else that changes from one regime to another.
    """

    choice_key: str
    regime_key: str
    quantity: str
    regimes: list[Regime]
    varied: tuple[VariedSetting, ...] = ()


def list_varied(runs: xr.Dataset, variable: str = LAST_LOSS) -> list[str]:
    """Return the settings that have several values."""
    return list_varied_keys(runs[variable])


def is_map(runs: xr.Dataset) -> bool:
    """Return whether exactly two settings vary."""
    return len(list_varied(runs)) == 2


def list_page_trends(runs: xr.Dataset) -> list[Verdict]:
    """Return the verdicts along a study's axis that a page shows. One without a fitted trend gives way to a map."""
    return [verdict for verdict in verdicts_along(runs) if verdict.trends or not is_map(runs)]


def judge_map(runs: xr.Dataset, variable: str = LAST_LOSS, over: str = "") -> StudyMap:
    """Judge each value of one setting against its first value, at each value of the other setting.

    Each regime is judged alone: intervals are widened for its pairs of choices, but not for the number of regimes.

    Parameters
    ----------
    runs : xarray.Dataset
        Runs over two settings and ``seed``.
    variable : str
        The compared variable.
    over : str, optional
        The setting whose values are compared, in any spelling; by default the first.

    Raises
    ------
    ConfigError
        The runs do not vary two settings, or the variable has no better direction.
    """
    column = runs[variable]
    choice_key, regime_key = _choose_keys(column, over)
    if variable != LAST_LOSS and not column.attrs.get("better"):
        raise ConfigError(f"which {variable} is better? set its attribute 'better' to 'lower' or 'higher'")
    margin = read_margin(runs, variable)
    varied = find_varied_settings(runs, regime_key)

    regimes = []
    for index, label in enumerate(runs[regime_key].values.tolist()):
        judge, finding = judge_setting(runs.isel({regime_key: index}), variable)
        cells = [judge_cell(judge, choice, name_value(choice_key, choice), margin) for choice in judge.sides]
        name = _name_regime(regime_key, label, _find_quorum(varied, index))
        regimes.append(Regime(label=label, name=name, finding=finding, cells=cells))

    quantity = _name_quantity(column)
    return StudyMap(choice_key=choice_key, regime_key=regime_key, quantity=quantity, regimes=regimes, varied=varied)


def _choose_keys(column: xr.DataArray, over: str) -> tuple[str, str]:
    """Return the dimension of the choice, which is ``over`` or else the first that varies, and that of the regimes."""
    keys = list_varied_keys(column)
    if len(keys) == 2:
        first_key, second_key = keys
        choice_key = first_key
        if over:
            choice_key = find_dimension(over, column)
        if choice_key == first_key:
            return first_key, second_key
        if choice_key == second_key:
            return second_key, first_key
    raise ConfigError(f"a map needs two settings that vary; these runs vary {', '.join(keys) or 'none'}")


def _find_quorum(varied: Sequence[VariedSetting], regime_index: int) -> object | None:
    """Return the quorum that all choices share in a regime; None if they differ, or if it is not among ``varied``."""
    for setting in varied:
        if setting.name != "quorum" or not setting.is_in_all:
            continue
        quorums = {by_regime[regime_index] for by_regime in setting.values.values()} - {None}
        if len(quorums) == 1:
            return quorums.pop()
    return None


def _name_regime(key: str, label: object, quorum: object | None) -> str:
    """Return a value of the setting ``key`` in words, with any quorum: that decides whose work is merged at all."""
    name = name_value(key, label)
    if quorum is None or "quorum" in str(label):  # the user's label may state it already
        return name
    return f"{name}, quorum {quorum}"


def _name_quantity(column: xr.DataArray) -> str:
    """Return a variable with its unit, as in "validation loss [nats]"."""
    name = str(column.name)
    if name == LAST_LOSS:
        name = "validation loss"
    unit = column.attrs.get("units", "1")
    if unit == "1":  # a pure number
        return name
    return f"{name} [{unit}]"
