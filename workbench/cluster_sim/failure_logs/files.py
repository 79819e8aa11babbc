"""The text and the rows of a failure log, whatever its format."""

from __future__ import annotations

import csv
import io
import re
from contextlib import closing
from pathlib import Path
from typing import TYPE_CHECKING

from workbench.cluster_sim.failure_logs.vocabulary import plain
from workbench.errors import ConfigError
from workbench.importers.parsers import CSV, open_log
from workbench.tape.errors import TapeError
from workbench.utils.files import decoded, open_bytes

if TYPE_CHECKING:
    import pandas as pd


def read_text(file: Path) -> str:
    """Return the text of a log, "" for Parquet."""
    if not file.is_file():
        raise ConfigError(f"{file} does not exist; expected: a failure log (CSV, JSON, Parquet, or sacct's list)")
    try:
        with file.open("rb") as stream:
            if stream.read(4) == b"PAR1":
                return ""
        with open_bytes(file) as stream:
            text = decoded(stream.read())
    except (ValueError, EOFError, OSError) as error:
        raise ConfigError(f"{file.name} cannot be read as a failure log: {error}") from error
    if not text.strip():
        raise ConfigError(f"{file.name} is empty; expected: a row for each failure")
    return text


def read_table(file: Path, text: str) -> pd.DataFrame:
    """Return the rows of a log; its text is "" for Parquet."""
    import pandas as pd

    try:
        if not text:
            table = pd.read_parquet(file)
        elif _is_fixed_width(text):
            table = pd.DataFrame(slurm_rows(text)).replace("", None)
        elif (log := open_log(file)).shape == CSV or text.lstrip()[0] in "[{":
            with closing(log.rows()) as rows:
                table = pd.DataFrame([row for _, row in rows])
        else:
            table = pd.read_csv(io.StringIO(text), sep=None, engine="python", comment="#", skipinitialspace=True)
    except ImportError as error:
        raise ConfigError(f"{file.name}: Parquet needs pyarrow; type pip install pyarrow") from error
    except TapeError as error:
        raise ConfigError(str(error)) from error
    except (ValueError, csv.Error, OSError) as error:
        reason = str(error).splitlines()[0][:120] if str(error) else type(error).__name__
        raise ConfigError(f"{file.name} cannot be read as a table: {reason}") from error
    if not len(table):
        raise ConfigError(f"{file.name} is empty; expected: a row for each failure")
    return table


def _is_fixed_width(text: str) -> bool:
    """Return whether dashes below the header mark the columns, as SLURM's commands print them."""
    return bool(re.match(r"[^\n]+\n\s*-+( +-+)+ *\r?(\n|$)", text.lstrip()))


def slurm_rows(text: str) -> list[dict[str, str]]:
    """Return the cells of a table from SLURM by column."""
    lines = [line for line in text.splitlines() if line.strip()]
    if _is_fixed_width(text):
        spans = [match.span() for match in re.finditer("-+", "".join(lines[1:2]))]
        header, *rows = ([line[first:last].strip() for first, last in spans] for line in [lines[0], *lines[2:]])
    else:
        header, *rows = (line.split("|") for line in lines)
    return [dict(zip(map(plain, header), cells, strict=False)) for cells in rows]
