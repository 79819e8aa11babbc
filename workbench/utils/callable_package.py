"""A package that shares its name with a public function: ``wb.replay``.

Importing ``workbench.replay.exact`` binds the package to ``workbench.replay``, in place of the function. Both uses are
public, so the package takes on the function's call, signature and docstring.
"""

import inspect
from collections.abc import Callable
from types import ModuleType
from typing import Any

import workbench
from workbench.utils.signatures import read_signature, read_written_signature


class CallablePackage(ModuleType):  # noqa: D101  # __doc__ is a property
    def _function(self) -> Callable[..., Any]:
        return workbench._load(self.__name__.rpartition(".")[2])

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        return self._function()(*args, **kwargs)

    @property
    def __signature__(self) -> inspect.Signature:
        return read_signature(self._function())

    @property
    def __doc__(self) -> str:  # type: ignore[override]
        function = self._function()
        # help() prints no signature for a module, so the text starts with it.
        signature = read_written_signature(function).format(quote_annotation_strings=False)
        return f"{function.__name__}{signature}\n\n{inspect.getdoc(function)}"
