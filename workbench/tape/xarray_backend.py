"""Backend for ``xarray.open_datatree(RUN)`` and ``xarray.open_dataset(RUN, group="steps")``.

xarray imports this module whenever it opens anything, so the reader is imported only for a tape.
"""

from collections.abc import Callable, Iterable
from os import PathLike, fspath
from pathlib import Path
from typing import Any

import xarray as xr
from xarray.backends import BackendEntrypoint

from workbench.tape.errors import TapeError

DECODERS = ("mask_and_scale", "decode_times", "decode_timedelta", "use_cftime", "concat_characters", "decode_coords")
"""xarray's keywords for CF decoding, which generic code passes to every backend. A tape holds nothing to decode."""


class TapeBackend(BackendEntrypoint):
    """Opens what `workbench.open_tape` opens, and tables or tapes in a NetCDF file or a Zarr store.

    Only a run folder is recognised without ``engine="workbench"``, since xarray asks its NetCDF engines first.
    """

    description = "Open the tape of a workbench run"
    open_dataset_parameters = ("filename_or_obj", "drop_variables", "group", *DECODERS)
    supports_groups = True

    def guess_can_open(self, filename_or_obj: Any) -> bool:
        if not isinstance(filename_or_obj, str | PathLike):
            return False
        folder = Path(filename_or_obj).expanduser()
        # A tape's own folder looks like any Icechunk repository, unless it lies in its run.
        run = folder.parent if folder.name == "tape" and not (folder / "config.toml").exists() else folder
        return (run / "config.toml").is_file() and ((run / "journal").is_file() or (run / "tape").is_dir())

    def open_datatree(
        self,
        filename_or_obj: Any,
        *,
        drop_variables: str | Iterable[str] | None = None,
        group: str | None = None,
        **decoders: Any,
    ) -> xr.DataTree:
        from workbench.tape.reader import open_tape

        if _is_saved(filename_or_obj):
            return _open_saved(
                xr.open_datatree, filename_or_obj, drop_variables=drop_variables, group=group, **decoders
            )
        if unknown := sorted(decoders.keys() - set(DECODERS)):
            raise TypeError(f"unexpected keyword arguments for a tape: {', '.join(unknown)}")
        tape: xr.DataTree = open_tape(fspath(filename_or_obj))
        if drop_variables is not None:
            names = [drop_variables] if isinstance(drop_variables, str) else list(drop_variables)
            for node in tape.children.values():
                node.dataset = node.to_dataset().drop_vars(names, errors="ignore")
        if not (name := (group or "").strip("/")):
            return tape
        if name not in tape.children:
            raise TapeError(f"a tape has no table {group!r}; it has {', '.join(tape.children)}")
        return tape.children[name].copy()

    def open_groups_as_dict(self, filename_or_obj: Any, **options: Any) -> dict[str, xr.Dataset]:
        return {node.path: node.to_dataset() for node in self.open_datatree(filename_or_obj, **options).subtree}

    def open_dataset(
        self,
        filename_or_obj: Any,
        *,
        drop_variables: str | Iterable[str] | None = None,
        group: str | None = None,
        **decoders: Any,
    ) -> xr.Dataset:
        if _is_saved(filename_or_obj):
            return _open_saved(xr.open_dataset, filename_or_obj, drop_variables=drop_variables, group=group, **decoders)
        tree = self.open_datatree(filename_or_obj, drop_variables=drop_variables, group=group, **decoders)
        if tree.children:
            raise TapeError(
                f"a tape is a tree of tables; use xarray.open_datatree, or give a group: {', '.join(tree.children)}"
            )
        return tree.to_dataset()


def _is_saved(location: Any) -> bool:
    path = Path(location).expanduser()
    return path.is_file() or any((path / name).is_file() for name in ("zarr.json", ".zgroup"))


def _open_saved[Data: xr.Dataset | xr.DataTree](
    open_plain: Callable[..., Data], location: Any, group: str | None, **options: Any
) -> Data:
    from workbench.tape.saved_tables import restore_selection

    path = Path(location).expanduser()
    if path.is_dir():
        options |= {"engine": "zarr", "consolidated": False}
    if group is not None:  # NetCDF 3 has no groups
        options["group"] = group
    return restore_selection(open_plain(path, **options))
