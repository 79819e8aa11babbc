"""A function with the data and the objects of libraries that it uses: the text for all that `by_value` refuses.

Large arrays and long containers go to files. An object of a library is made by its recipe, or else as `pickle` would
make it, but in statements that can be read. A function of an installed library keeps that library's variables.
"""

from __future__ import annotations

import ast
import copyreg
import inspect
import io
import os
import random
import sys
import textwrap
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from functools import partial
from types import FunctionType, MappingProxyType, ModuleType
from typing import Any

from workbench.config.custom_code import array_files
from workbench.config.custom_code.by_value import PLAIN_MODULES, ModuleWriter, Unfinished
from workbench.config.custom_code.equivalence import ClassAttribute
from workbench.config.custom_code.inspection import annotation_names, class_text, definition_of, innermost, origin_line
from workbench.config.custom_code.packing import pack
from workbench.config.custom_code.recipes import Recipe, is_instance, plain_named_tuple, recipe_of
from workbench.config.custom_code.values import home_of, is_longer, literal_of, members_of, unstorable
from workbench.errors import ConfigError
from workbench_loop.reads import is_tracked

WRITTEN_MAX = 256
"""Most elements of an array or a container that are written as text."""
VALUES_MAX = 100_000
"""Most values that a text makes one by one."""
REFUSALS_MAX = 5
"""Most variables that one refusal names."""
PUBLIC_MODULES = ("jax", "jax.sharding")
"""Modules from which to import what they export from private ones."""


def source_with_objects(
    value: Any, name: str, root: FunctionType | None, assigned: Collection[ClassAttribute], is_factory: bool
) -> str:
    """Return the text of a module that rebuilds a value, and keep its arrays; see `by_value.source_by_value`."""
    if root is None or _is_installed(root.__globals__):
        root = _function_in({})
    writer = _ObjectWriter(root, assigned)
    try:
        return writer.module(value, name, is_factory)
    except ConfigError:
        if not (writer.met_opaque and isinstance(value, partial) and home_of(innermost(value))):
            raise
    # Its module holds a lock or the like. An import gives that too, as it would to a function that calls this one.
    return _ObjectWriter(_function_in({}), assigned).module(value, name, is_factory)


class _ObjectWriter(ModuleWriter):
    def __init__(self, root: FunctionType, assigned: Collection[ClassAttribute]) -> None:
        super().__init__(root, assigned)
        self._lines.append("import workbench.config.custom_code.stored as stored_")
        self._namespaces = {id(root.__globals__): root.__globals__}  # of the functions so far
        self._entry: tuple[str, str] | None = None  # inside a library: the user's variable that leads there, its reader
        self._array_bytes = 0
        self._values = 0
        self._refusals: dict[str, ConfigError] = {}  # by their messages
        self.met_opaque = False  # whether an object has refused to be copied

    def module(self, value: Any, name: str, is_factory: bool) -> str:
        """Return the text; one `ConfigError` names the variables that cannot be stored."""
        try:
            source = super().module(value, name, is_factory)
        except ConfigError as error:
            self._refusals.setdefault(str(error), error)
        if not self._refusals:
            return source
        first, *others = self._refusals.values()
        if not others:
            raise first
        raise ConfigError(". Also, ".join(self._refusals), code=first.code, key=first.key) from first

    def _assign(self, target: str, value: Any, name: str, user: str) -> None:
        """Keep a refusal, and go on with the next variable."""
        try:
            super()._assign(target, value, name, user)
        except ConfigError as error:
            is_over_limit = error.code == "out_of_range"  # every further variable would be too
            if self._entry or is_over_limit or len(self._refusals) + 1 >= REFUSALS_MAX:
                raise
            self._refusals.setdefault(str(error), error)

    def _new_expression(self, value: Any, name: str, user: str) -> str:
        name, user = self._entry or (name, user)
        self._values += 1
        if self._values > VALUES_MAX:
            raise ConfigError(
                f"{user} uses {name}, which has too many Python objects to be stored with the run; hold the data in "
                "arrays, or in lists and dicts of numbers, text and numpy arrays",
                code="out_of_range",
            )
        self._refuse_stateful(value, name, user)
        if data := self._data(value, name, user):
            return self._keep(value, name, data)
        if imported := self._public(value):
            return imported
        if not home_of(value) and (recipe := recipe_of(value)):
            return self._redecorated(value) or self._call(value, recipe, name, user)
        if type(value) in (list, tuple, dict):
            return self._container(value, name, user)
        if type(value) is MappingProxyType:
            return f"types_.MappingProxyType({self.expression(dict(value), name, user)})"
        if isinstance(value, FunctionType) and _is_installed(value.__globals__):
            with self._inside((name, user)):
                return super()._new_expression(value, name, user)
        return super()._new_expression(value, name, user)

    @contextmanager
    def _inside(self, entry: tuple[str, str] | None) -> Iterator[None]:
        outer = self._entry
        self._entry = entry
        try:
            yield
        finally:
            self._entry = outer

    def _refuse_stateful(self, value: Any, name: str, user: str) -> None:
        """Refuse what changes by being used, so that results would depend on the calls that a process has made."""
        if isinstance(value, type):
            return
        is_generator = isinstance(value, random.Random) or is_instance(value, "torch", "Generator")
        is_generator |= any(is_instance(value, "numpy.random", kind) for kind in ("Generator", "RandomState"))
        is_bound = is_instance(value, "flax.linen", "Module") and value.scope is not None
        is_stream = isinstance(value, io.IOBase | Iterator) or is_instance(value, "jax.core", "Tracer")
        if is_stream or is_bound or (is_generator and not self._entry):  # a library may seed its own for each call
            raise unstorable(value, name, user)

    # data

    def _data(self, value: Any, name: str, user: str) -> str | None:
        """Return the expression of an array, a table or a long container; None for anything else."""
        import numpy as np

        array = partial(self._array, name=name, user=user)
        if type(value) in (np.ndarray, np.memmap) and not value.dtype.hasobject:
            return array(value)
        if is_instance(value, "jax", "Array"):
            return self._jax_array(value, name, user)
        if is_instance(value, "torch", "Tensor") and type(value).__name__ == "Tensor":
            self._check_room(value.numel() * value.element_size(), name, user)
            content = value.detach().cpu().contiguous().reshape(-1).view(sys.modules["torch"].uint8).numpy()
            return f"stored_.torch_tensor({array(content)}, {str(value.dtype)[6:]!r}, {tuple(value.shape)})"
        if is_instance(value, "pyarrow", "Table"):
            self._check_room(value.nbytes, name, user)
            return f"stored_.arrow_table({array(np.frombuffer(_arrow_stream(value), np.uint8))})"
        if type(value) in (list, tuple, dict, str, bytes) and is_longer(value, WRITTEN_MAX, with_arrays=False):
            self._check_room(sum(getattr(member, "nbytes", 0) for member in members_of(value)), name, user)
            if buffers := pack(value):
                return f"stored_.unpack({', '.join(array(np.frombuffer(each, np.uint8)) for each in buffers)})"
        return None

    def _jax_array(self, value: Any, name: str, user: str) -> str:
        import jax
        import numpy as np

        if value.is_deleted():
            raise unstorable(value, name, user)
        if jax.dtypes.issubdtype(value.dtype, jax.dtypes.prng_key):
            key_data = self._array(np.asarray(jax.random.key_data(value)), name, user)
            return f"stored_.jax_key({key_data}, {str(jax.random.key_impl(value))!r})"
        self._check_room(value.nbytes, name, user)
        return f"stored_.jax_array({self._array(np.asarray(value), name, user)}, {value.weak_type})"

    def _array(self, array: Any, name: str, user: str) -> str:
        import numpy as np

        array = np.asarray(array)
        if array.dtype.isbuiltin == 2:  # such as bfloat16, which a file of numpy cannot name
            bits = self._array(array.view(f"u{array.itemsize}"), name, user)
            return f"{bits}.view({self.expression(array.dtype.type, name, user)})"
        is_exact = array.dtype.isnative and array.dtype.kind in "biuf" and array.itemsize <= 8
        if array.ndim and 0 < array.size <= WRITTEN_MAX and is_exact and not np.isnan(array).any():
            return str(literal_of(array))
        self._check_room(array.nbytes, name, user)
        self._array_bytes += array.nbytes
        try:
            return f'stored_.load_array("{array_files.keep_array(array)}")'
        except OSError as error:
            raise ConfigError(
                f"{user} uses {name}, which cannot be written to the cache: {error.strerror}; set XDG_CACHE_HOME to a "
                "folder with more room"
            ) from error

    def _check_room(self, size: int, name: str, user: str) -> None:
        if self._array_bytes + size > array_files.PART_BYTES_MAX:
            raise ConfigError(
                f"{user} uses {name}, with which its data have {(self._array_bytes + size) / 1e9:,.1f} GB; a run "
                f"stores up to {array_files.PART_BYTES_MAX / 1e9:g} GB for a part. Save the data to a file, and open "
                "that inside your function, as with np.load(PATH, mmap_mode='r')",
                code="out_of_range",
            )

    # functions and classes

    def _public(self, value: Any) -> str | None:
        name = getattr(value, "__name__", None) if callable(value) else None
        for module in PUBLIC_MODULES:
            if isinstance(name, str) and vars(sys.modules.get(module, object)).get(name) is value:
                return self._imported(value, f"from {module} import {name}", name)
        return None

    def _call(self, value: Any, recipe: Recipe, name: str, user: str) -> str:
        item = partial(self.expression, name=name, user=user)
        keywords = (f"{key}={item(member)}" for key, member in recipe.keywords.items())
        arguments = ", ".join([*map(item, recipe.positional), *keywords])
        return self._keep(value, name, f"{item(recipe.maker)}({arguments})")

    def _namespace(self, namespace: dict[str, Any]) -> str:
        self._namespaces[id(namespace)] = namespace
        if _is_installed(namespace):
            return f"vars({self.expression(sys.modules[namespace['__name__']], 'module', 'a library')})"
        return self._keep(namespace, "globals", '{"__name__": __name__, "__builtins__": __builtins__}')

    def _assign_globals(self, namespace: dict[str, Any], variables: dict[str, Any], user: str) -> None:
        if not _is_installed(namespace):
            with self._inside(None):
                super()._assign_globals(namespace, variables, user)

    def _function(self, function: FunctionType) -> str:
        with self._inside(self._entry if _is_installed(function.__globals__) else None):
            variable = super()._function(function)
        self._lines.append(f"{variable}.__name__ = {function.__name__!r}")  # Linen names scopes after it
        return variable

    def _write_function(self, function: FunctionType) -> None:
        node = definition_of(function)
        for inner in ast.walk(node) if node else ():
            if isinstance(inner, ast.AnnAssign):
                self._import_field_markers(ast.unparse(inner.annotation))
        super()._write_function(function)
        if getattr(node, "type_params", None):
            self._lines.append("source_ = stored_.generic_source(source_)")

    def _needed(self, variables: dict[str, Any], function: FunctionType) -> dict[str, Any]:
        """Of what only annotations use, keep the imports: they cannot fail, and `singledispatch` may look them up."""
        unread = annotation_names(function)
        return {
            name: value
            for name, value in variables.items()
            if name not in unread or isinstance(value, ModuleType) or home_of(value)
        }

    def _decorated(self, value: Any, function: FunctionType) -> str | None:
        """Execute decorators again only if they gave this value, and not one that it wraps."""
        is_result = function.__globals__.get(function.__name__) is value
        is_rule = type(value).__name__ in ("custom_vjp", "custom_jvp", "CPUDispatcher", "_lru_cache_wrapper")
        return super()._decorated(value, function) if is_result and is_rule else None

    def _redecorated(self, value: Any) -> str | None:
        """Return the variable of a class below ``@linen.remat`` or the like, whose text gives the lifted class."""
        base = value.__base__ if isinstance(value, type) else None
        while base is not None and recipe_of(base):
            base = base.__base__
        if base is None or home_of(base) or (namespace := self._namespace_of(base)).get(base.__name__) is not value:
            return None
        filename, line, text = class_text(base, _function_in(namespace), is_nested=base.__qualname__ != base.__name__)
        definition = ast.parse(textwrap.dedent(text)).body[0]
        if not getattr(definition, "decorator_list", None):
            return None
        return self._executed(value, base.__name__, origin_line(filename, line), text, namespace)

    def _class(self, kind: type, name: str, user: str) -> str:
        outer, _, last = kind.__qualname__.rpartition(".")
        if (owner := getattr(sys.modules.get(kind.__module__), outer, None)) and getattr(owner, last, None) is kind:
            return f"{self.expression(owner, name, user)}.{last}"
        if type(kind) in copyreg.dispatch_table:  # made by a subscript, as the array types of jaxtyping are
            return self._reduced(kind, name, user)
        if recipe := plain_named_tuple(kind):
            return self._call(kind, recipe, name, user)
        namespace = self._namespace_of(kind)
        if _is_installed(namespace):  # executing its text would add it to the library's variables
            if imported := self._library_variable(kind, name):
                return imported
            namespace = dict(namespace)
        return self._class_beside(kind, _function_in(namespace), user)

    def _namespace_of(self, kind: type) -> dict[str, Any]:
        """Return the variables of the notebook or file that defines a class."""
        methods = (inspect.unwrap(member) for member in vars(kind).values() if isinstance(member, FunctionType))
        written = (method for method in methods if isinstance(method, FunctionType) and definition_of(method))
        namespaces = [*(method.__globals__ for method in written), *self._namespaces.values()]
        module = vars(sys.modules.get(kind.__module__, ModuleType(kind.__module__)))
        return next((each for each in namespaces if each.get("__name__") == kind.__module__), module)

    # objects

    def _library_variable(self, value: Any, name: str) -> str | None:
        """Return an import of what a library keeps in a variable, such as a marker that it compares by identity."""
        home = vars(sys.modules.get(type(value).__module__, object))
        for namespace in filter(_is_installed, (home, *self._namespaces.values())):
            for variable, member in namespace.items():
                if member is value:
                    return self._imported(value, f"from {namespace['__name__']} import {variable}", name)
        return None

    def _object(self, value: Any, name: str, user: str) -> str:
        if is_instance(value, "jax", "Device"):
            return self._device(value, name, user)
        if imported := self._library_variable(value, name):
            return imported
        module = type(value).__module__
        is_library = module not in PLAIN_MODULES and _is_installed(vars(sys.modules.get(module, object)))
        with self._inside(self._entry or (name, user) if is_library else None):
            return self._reduced(value, name, user)

    def _device(self, device: Any, name: str, user: str) -> str:
        jax = sys.modules["jax"]
        if device != jax.local_devices()[0]:
            raise ConfigError(
                f"{user} uses {name}, which names other devices than the first, and a learner has its own; give "
                "jax.P(...) without a mesh, and set inner.mesh"
            )
        return f"{self.expression(jax, 'jax', user)}.local_devices()[0]"

    def _reduced(self, value: Any, name: str, user: str) -> str:
        """Return the variable of an object, made by the protocol of `pickle`."""
        reduce = copyreg.dispatch_table.get(type(value))
        try:
            reduced: Any = reduce(value) if reduce else value.__reduce_ex__(4)
        except Exception as error:  # each library refuses in its own way
            self.met_opaque = True
            raise unstorable(value, name, user) from error
        if isinstance(reduced, str) and getattr(sys.modules.get(type(value).__module__), reduced, None) is value:
            return self._imported(value, f"from {type(value).__module__} import {reduced}", name)
        if isinstance(reduced, str) or any(reduced[5:]):
            raise unstorable(value, name, user)
        maker, arguments, *optional = reduced
        state, items, pairs = (*optional, None, None, None)[:3]
        for argument in arguments:
            if type(argument) is io.BytesIO:  # the object has saved itself into it, and nothing else reads it
                buffer = self._call(argument, Recipe(io.BytesIO, (argument.getvalue(),)), name, user)
                self._lines.append(f"{buffer}.seek({argument.tell()})")
        variable = self._call(value, Recipe(maker, arguments), name, user)
        if items is not None and (elements := list(items)):
            self._lines.append(f"{variable}.extend({self._complete(elements, name, user)})")
        if pairs is not None and (entries := dict(pairs)):
            self._lines.append(f"for key_, member_ in {self._complete(entries, name, user)}.items():")
            self._lines.append(f"    {variable}[key_] = member_")
        if type(state) is dict and not self._entry and not hasattr(type(value), "__setstate__"):
            for attribute, member in state.items():  # one by one, so that a refusal can name the attribute
                self._assign(f"vars({variable})[{attribute!r}]", member, f"{name}.{attribute}", user)
        elif state is not None:
            self._assign(f"stored_.Restored({variable}).state", state, name, user)
        return variable

    def _complete(self, value: Any, name: str, user: str) -> str:
        """Return the expression of members that cannot be added later."""
        try:
            return self.expression(value, name, user)
        except Unfinished:
            raise unstorable(value, name, user) from None


def _is_installed(namespace: Any) -> bool:
    """Return whether some variables are those of an installed library, and so the same in every process."""
    module = sys.modules.get(namespace.get("__name__"))
    if module is None or module.__name__ == "__main__" or vars(module) is not namespace:
        return False
    file = namespace.get("__file__")
    return isinstance(file, str) and not is_tracked(os.path.realpath(file))


def _function_in(namespace: dict[str, Any]) -> FunctionType:
    """Return an empty function of a notebook or file, for code that finds its place from one."""
    return FunctionType(compile("", str(namespace.get("__file__") or ""), "exec"), namespace)


def _arrow_stream(table: Any) -> Any:
    pyarrow = sys.modules["pyarrow"]
    sink = pyarrow.BufferOutputStream()
    with pyarrow.ipc.new_stream(sink, table.schema) as writer:
        writer.write_table(table)
    return sink.getvalue()
