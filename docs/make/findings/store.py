"""The place of each study's file, the inputs that outdate it, and its writing."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import workbench as wb

RESULTS = Path(__file__).parents[2] / "results" / "findings.json"
"""The published file of results. Studies with files of their own keep them beside it."""


def list_study_inputs(study: str, results_path: Path, on: str = "") -> dict[str, str]:
    """Return what the runs of a study rest on today. Published results hold on every machine.

    ``on`` is where runs would train, as for `workbench.sweep`.
    """
    return wb.study_inputs(study, on=on, published=results_path == RESULTS)


def locate_beside(results_path: Path, name: str) -> Path:
    """Return the path of a study's own file.

    >>> locate_beside(Path("runs/findings.json"), "size.nc").as_posix()
    'runs/findings-size.nc'
    """
    return results_path.with_name(f"{results_path.stem}-{name}")


@contextmanager
def storing(path: Path) -> Iterator[Path]:
    """Yield a draft that then replaces ``path``, whose folder is made if need be."""
    path.parent.mkdir(parents=True, exist_ok=True)
    draft = path.with_suffix(".draft")
    yield draft
    draft.replace(path)
