"""A function with the data and the objects of libraries that it uses: the text for all that `by_value` refuses.

Large arrays and long containers go to files. An object of a library is made by its recipe, or else as `pickle` would
make it, but in statements that can be read. A function of an installed library keeps that library's variables.
"""

import __future__

import ast
import copyreg
import io
import os
import sys
from annotationlib import Format, get_annotations
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from functools import partial
from operator import methodcaller
from types import FunctionType, MappingProxyType, ModuleType
from typing import Any

from workbench.config.custom_code import array_files
from workbench.config.custom_code.annotations import read_annotated
from workbench.config.custom_code.by_value import PLAIN_MODULES, PREAMBLE, LivePart, ModuleWriter, Reduction, Unfinished
from workbench.config.custom_code.equivalence import ClassAttribute
from workbench.config.custom_code.inspection import (
    Definition,
    annotation_names,
    definition_of,
    innermost,
    list_methods,
    read_class,
)
from workbench.config.custom_code.packing import pack
from workbench.config.custom_code.recipes import is_instance, plain_named_tuple, recipe_of
from workbench.config.custom_code.values import (
    CONTAINERS,
    Recipe,
    Use,
    has_own_constructor,
    home_of,
    is_longer,
    literal_of,
    members_of,
    unstorable,
)
from workbench.errors import ConfigError
from workbench_loop.file_reads import is_tracked

WRITTEN_MAX = 256
"""Most elements of an array or a container that are written as text."""
VALUES_MAX = 100_000
"""Most values that a text makes one by one."""
REFUSALS_MAX = 5
"""Most variables that one refusal names."""
PUBLIC_MODULES = ("jax", "jax.sharding")
"""Modules from which to import what they export from private ones."""


def source_with_objects(
    part: LivePart,
    root: Any,
    assigned: Collection[ClassAttribute],
    copies_fields: bool = False,
    with_annotations: bool = False,
) -> str:
    """Return the text of a module that rebuilds a part, and keep its arrays.

    Parameters
    ----------
    part
        What is to be stored.
    root, assigned
        As for `ModuleWriter`, but ``root`` may be any value. Only a function of the user's own files counts.
    copies_fields
        Whether a dataclass with a constructor of its own gets its fields copied, and that constructor is not called.
    with_annotations
        Whether annotations stay what they are in the live part, with all that they name.
    """
    if not isinstance(root, FunctionType) or _is_installed(root.__globals__):
        root = _make_function_in({})
    make_writer = _AnnotationWriter if with_annotations else _ObjectWriter
    writer = make_writer(root, assigned, copies_fields)
    try:
        return writer.write_module(part)
    except ConfigError:
        is_partial_of_importable = isinstance(part.value, partial) and home_of(innermost(part.value))
        if not (writer.met_opaque and is_partial_of_importable):
            raise
    # Its module holds a lock or the like. An import gives that too, as it would to a function that calls this one.
    return make_writer(_make_function_in({}), assigned, copies_fields).write_module(part)


class _ObjectWriter(ModuleWriter):
    def __init__(self, root: FunctionType, assigned: Collection[ClassAttribute], copies_fields: bool) -> None:
        super().__init__(root, assigned)
        self._copies_fields = copies_fields
        self._lines.append("import workbench.config.custom_code.stored as stored_")
        self._namespaces = {id(root.__globals__): root.__globals__}  # of the functions so far
        self._library_entry: Use | None = None  # inside a library: the user's variable that leads there
        self._array_bytes = 0
        self._value_count = 0
        self._refusals: dict[str, ConfigError] = {}  # by their messages
        self.met_opaque = False  # whether an object has refused to be copied

    def write_module(self, part: LivePart) -> str:
        """Return the text; one `ConfigError` names the variables that cannot be stored."""
        try:
            source = super().write_module(part)
        except ConfigError as error:
            self._refusals.setdefault(str(error), error)
        if not self._refusals:
            return source
        first, *others = self._refusals.values()
        if not others:
            raise first
        raise ConfigError(". Also, ".join(self._refusals), code=first.code, key=first.key) from first

    def _assign(self, target: str, value: Any, use: Use) -> None:
        """Keep a refusal, and go on with the next variable."""
        try:
            super()._assign(target, value, use)
        except ConfigError as error:
            is_over_limit = error.code == "out_of_range"  # every further variable would be too
            if self._library_entry or is_over_limit or len(self._refusals) + 1 >= REFUSALS_MAX:
                raise
            self._refusals.setdefault(str(error), error)

    def _find_call(self, value: Any) -> Recipe | None:
        if self._copies_fields and has_own_constructor(value):
            return None
        return super()._find_call(value)

    def _write_new(self, value: Any, use: Use) -> str:
        use = self._library_entry or use  # the names within a library would tell the user nothing
        self._value_count += 1
        if self._value_count > VALUES_MAX:
            raise ConfigError(
                f"{use}, which has too many Python objects to be stored with the run; hold the data in arrays, or in "
                "lists and dicts of numbers, text and numpy arrays",
                code="out_of_range",
            )
        if self._is_stateful(value):
            raise unstorable(value, use)

        if data := self._write_data(value, use):
            return self._keep(value, use.name, data)
        if imported := self._import_public(value):
            return imported
        if not home_of(value) and (recipe := recipe_of(value)):
            return self._write_lifted_class(value) or self._write_call(value, recipe, use)
        if type(value) in CONTAINERS:
            return self._write_container(value, use)
        if type(value) is MappingProxyType:
            return f"types_.MappingProxyType({self.write(dict(value), use)})"
        if isinstance(value, FunctionType) and _is_installed(value.__globals__):
            with self._entered_by(use):
                return super()._write_new(value, use)
        return super()._write_new(value, use)

    @contextmanager
    def _entered_by(self, entry: Use | None) -> Iterator[None]:
        """Write values of the library to which ``entry`` leads; for None, values of the user's own code."""
        outer_entry = self._library_entry
        self._library_entry = entry
        try:
            yield
        finally:
            self._library_entry = outer_entry

    def _is_stateful(self, value: Any) -> bool:
        """Return whether use changes a value, so that results would depend on the calls that a process has made."""
        if isinstance(value, type):
            return False
        if isinstance(value, io.IOBase | Iterator) or is_instance(value, "jax.core.Tracer"):
            return True
        if is_instance(value, "flax.linen.Module") and value.scope is not None:
            return True
        if self._library_entry:  # a library may seed its own generator for each call
            return False
        return is_instance(
            value, "random.Random", "torch.Generator", "numpy.random.Generator", "numpy.random.RandomState"
        )

    # data

    def _write_data(self, value: Any, use: Use) -> str | None:
        """Return the expression of an array, a table or a long container; None for anything else."""
        import numpy as np

        if type(value) in (np.ndarray, np.memmap) and not value.dtype.hasobject:
            return self._write_array(value, use)
        if is_instance(value, "jax.Array"):
            return self._write_jax_array(value, use)
        if is_instance(value, "torch.Tensor") and type(value).__name__ == "Tensor":
            self._check_room(value.numel() * value.element_size(), use)
            content = value.detach().cpu().contiguous().reshape(-1).view(sys.modules["torch"].uint8).numpy()
            dtype = str(value.dtype).removeprefix("torch.")
            return f"stored_.torch_tensor({self._write_array(content, use)}, {dtype!r}, {tuple(value.shape)})"
        if is_instance(value, "pyarrow.Table"):
            self._check_room(value.nbytes, use)
            return f"stored_.arrow_table({self._write_array(np.frombuffer(_serialize_table(value), np.uint8), use)})"
        if type(value) in (*CONTAINERS, str, bytes) and is_longer(value, WRITTEN_MAX, with_arrays=False):
            self._check_room(sum(getattr(member, "nbytes", 0) for member in members_of(value)), use)
            if buffers := pack(value):
                arrays = ", ".join(self._write_array(np.frombuffer(buffer, np.uint8), use) for buffer in buffers)
                return f"stored_.unpack({arrays})"
        return None

    def _write_jax_array(self, value: Any, use: Use) -> str:
        import jax

        if value.is_deleted():
            raise unstorable(value, use)
        if jax.dtypes.issubdtype(value.dtype, jax.dtypes.prng_key):
            key_data = self._write_array(jax.random.key_data(value), use)
            return f"stored_.jax_key({key_data}, {str(jax.random.key_impl(value))!r})"
        self._check_room(value.nbytes, use)  # before it is copied from its device
        return f"stored_.jax_array({self._write_array(value, use)}, {value.weak_type})"

    def _write_array(self, array: Any, use: Use) -> str:
        """Return the literal of a small array, and the call that loads the file of any other."""
        import numpy as np

        array = np.asarray(array)
        dtype = array.dtype
        if dtype.isbuiltin == 2:  # such as bfloat16, which a file of numpy cannot name
            bits = self._write_array(array.view(f"u{dtype.itemsize}"), use)
            return f"{bits}.view({self.write(dtype.type, use)})"
        is_exact_as_text = dtype.isnative and dtype.kind in "biuf" and dtype.itemsize <= 8
        if array.ndim and 0 < array.size <= WRITTEN_MAX and is_exact_as_text and not np.isnan(array).any():
            return str(literal_of(array))

        self._check_room(array.nbytes, use)
        self._array_bytes += array.nbytes
        try:
            return f'stored_.load_array("{array_files.keep_array(array)}")'
        except OSError as error:
            raise ConfigError(
                f"{use}, which cannot be written to the cache: {error.strerror}; set XDG_CACHE_HOME to a folder with "
                "more room"
            ) from error

    def _check_room(self, added_bytes: int, use: Use) -> None:
        total_bytes = self._array_bytes + added_bytes
        if total_bytes > array_files.PART_BYTES_MAX:
            raise ConfigError(
                f"{use}, with which its data have {total_bytes / 1e9:,.1f} GB; a run stores up to "
                f"{array_files.PART_BYTES_MAX / 1e9:g} GB for a part. Save the data to a file, and open that inside "
                "your function, as with np.load(PATH, mmap_mode='r')",
                code="out_of_range",
            )

    # functions and classes

    def _import_public(self, value: Any) -> str | None:
        """Return the variable of a function or class that one of `PUBLIC_MODULES` exports; None for anything else."""
        if not callable(value):
            return None
        name = getattr(value, "__name__", None)
        for module in PUBLIC_MODULES:
            if isinstance(name, str) and _get_variables(module).get(name) is value:
                return self._import(value, name, f"from {module} import {name}")
        return None

    def _write_call(self, value: Any, recipe: Recipe, use: Use) -> str:
        return self._keep(value, use.name, recipe.write(partial(self.write, use=use)))

    def _write_namespace(self, namespace: dict[str, Any]) -> str:
        self._namespaces[id(namespace)] = namespace
        if _is_installed(namespace):
            return f"vars({self.write(sys.modules[namespace['__name__']], Use('module', 'a library'))})"
        return self._keep(namespace, "globals", '{"__name__": __name__, "__builtins__": __builtins__}')

    def _assign_globals(self, namespace: dict[str, Any], variables: dict[str, Any], user: str) -> None:
        if not _is_installed(namespace):
            with self._entered_by(None):
                super()._assign_globals(namespace, variables, user)

    def _write_function(self, function: FunctionType) -> str:
        entry = None
        if _is_installed(function.__globals__):
            entry = self._library_entry
        with self._entered_by(entry):
            variable = super()._write_function(function)
        self._lines.append(f"{variable}.__name__ = {function.__name__!r}")  # Linen names scopes after it
        return variable

    def _add_function_source(self, function: FunctionType) -> None:
        node = definition_of(function)
        if node is not None:
            for statement in ast.walk(node):
                if isinstance(statement, ast.AnnAssign):
                    self._import_field_markers(ast.unparse(statement.annotation))
        super()._add_function_source(function)
        if getattr(node, "type_params", None):
            self._lines.append("source_ = stored_.generic_source(source_)")

    def _select_stored(self, variables: dict[str, Any], function: FunctionType) -> dict[str, Any]:
        """Of what only annotations use, keep the imports: they cannot fail, and `singledispatch` may look them up."""
        unread = annotation_names(function)
        return {
            name: value
            for name, value in variables.items()
            if name not in unread or isinstance(value, ModuleType) or home_of(value)
        }

    def _can_decorate_again(self, value: Any, function: FunctionType) -> bool:
        """Execute decorators again only if they gave this value, and not one that it wraps."""
        is_result = function.__globals__.get(function.__name__) is value
        has_no_recipe = type(value).__name__ in ("custom_vjp", "custom_jvp", "CPUDispatcher", "_lru_cache_wrapper")
        return is_result and has_no_recipe and super()._can_decorate_again(value, function)

    def _write_lifted_class(self, value: Any) -> str | None:
        """Return the variable of a class that ``@linen.remat`` or the like decorates; None for anything else."""
        if not isinstance(value, type):
            return None
        base = value.__base__
        while base is not None and recipe_of(base):
            base = base.__base__
        if base is None or home_of(base):
            return None
        namespace = self._find_namespace(base)
        if namespace.get(base.__name__) is not value:
            return None
        definition = read_class(base, _make_function_in(namespace))
        if not definition.text.lstrip().startswith("@"):
            return None
        return self._execute_again(value, definition, namespace)

    def _write_class(self, kind: type, use: Use) -> str:
        outer_name, _, name = kind.__qualname__.rpartition(".")
        outer_class = getattr(sys.modules.get(kind.__module__), outer_name, None)
        if outer_class and getattr(outer_class, name, None) is kind:
            return f"{self.write(outer_class, use)}.{name}"
        if type(kind) in copyreg.dispatch_table:  # made by a subscript, as the array types of jaxtyping are
            return self._write_reduced(kind, use)
        if recipe := plain_named_tuple(kind):
            return self._write_call(kind, recipe, use)
        namespace = self._find_namespace(kind)
        if _is_installed(namespace):  # executing its text would add it to the library's variables
            if imported := self._import_library_variable(kind, use.name):
                return imported
            namespace = dict(namespace)
        return self._write_class_beside(kind, _make_function_in(namespace), use.user)

    def _find_namespace(self, kind: type) -> dict[str, Any]:
        """Return the variables of the notebook or file that defines a class."""
        of_methods = [
            method.__globals__
            for method in list_methods(kind)
            if isinstance(method, FunctionType) and definition_of(method)
        ]
        for namespace in [*of_methods, *self._namespaces.values()]:
            if namespace.get("__name__") == kind.__module__:
                return namespace
        return _get_variables(kind.__module__)

    # objects

    def _import_library_variable(self, value: Any, name: str) -> str | None:
        """Return an import of what a library keeps in a variable, such as a marker that it compares by identity."""
        for namespace in filter(_is_installed, (_get_variables(type(value).__module__), *self._namespaces.values())):
            for variable, member in namespace.items():
                if member is value:
                    return self._import(value, name, f"from {namespace['__name__']} import {variable}")
        return None

    def _write_object(self, value: Any, use: Use) -> str:
        if is_instance(value, "jax.Device"):
            return self._write_device(value, use)
        if imported := self._import_library_variable(value, use.name):
            return imported
        module = type(value).__module__
        entry = None
        if module not in PLAIN_MODULES and _is_installed(_get_variables(module)):
            entry = use
        with self._entered_by(entry):
            return self._write_reduced(value, use)

    def _write_device(self, device: Any, use: Use) -> str:
        import jax

        if device != jax.local_devices()[0]:
            raise ConfigError(
                f"{use}, which names other devices than the first, and a learner has its own; give jax.P(...) "
                "without a mesh, and set inner.mesh"
            )
        return f"{self.write(jax, Use('jax', use.user))}.local_devices()[0]"

    def _write_reduced(self, value: Any, use: Use) -> str:
        """Return the variable of an object, made by the protocol of `pickle`."""
        kind = type(value)
        reduce = copyreg.dispatch_table.get(kind, methodcaller("__reduce_ex__", 4))
        try:
            reduced = reduce(value)
        except Exception as error:  # each library refuses in its own way
            self.met_opaque = True
            raise unstorable(value, use) from error
        if isinstance(reduced, str):  # the name of a variable
            if getattr(sys.modules.get(kind.__module__), reduced, None) is not value:
                raise unstorable(value, use)
            return self._import(value, use.name, f"from {kind.__module__} import {reduced}")
        maker, arguments, state, elements, entries, state_setter = Reduction(*reduced)
        if state_setter:
            raise unstorable(value, use)

        for argument in arguments:
            if type(argument) is io.BytesIO:  # the object has saved itself into it, and nothing else reads it
                buffer = self._write_call(argument, Recipe(io.BytesIO, [argument.getvalue()]), use)
                self._lines.append(f"{buffer}.seek({argument.tell()})")
        variable = self._write_call(value, Recipe(maker, arguments), use)
        if elements := list(elements or ()):
            self._lines.append(f"{variable}.extend({self._write_at_once(elements, use)})")
        if entries := dict(entries or ()):
            self._lines.append(f"for key_, member_ in {self._write_at_once(entries, use)}.items():")
            self._lines.append(f"    {variable}[key_] = member_")
        if type(state) is dict and not self._library_entry and not hasattr(kind, "__setstate__"):
            self._assign_attributes(variable, state, use)
        elif state is not None:
            self._assign(f"stored_.Restored({variable}).state", state, use)
        return variable

    def _write_at_once(self, value: Any, use: Use) -> str:
        """Return the expression of members that cannot be added later."""
        try:
            return self.write(value, use)
        except Unfinished:
            raise unstorable(value, use) from None


class _AnnotationWriter(_ObjectWriter):
    """A writer for a part that reads its annotations."""

    def _write_preamble(self) -> str:
        """Keep annotations as strings only if the author's files do."""
        namespaces = [namespace for namespace in self._namespaces.values() if not _is_installed(namespace)]
        if all(namespace.get("annotations") is __future__.annotations for namespace in filter(None, namespaces)):
            return super()._write_preamble()
        return PREAMBLE

    def _select_stored(self, variables: dict[str, Any], function: FunctionType) -> dict[str, Any]:
        return variables

    def _write_function(self, function: FunctionType) -> str:
        variable = super()._write_function(function)
        node = definition_of(function)
        if node is None or _is_installed(function.__globals__):
            return variable
        user = function.__name__
        self._assign_annotated(node, function.__globals__, user)
        if annotations := get_annotations(function, format=Format.FORWARDREF):
            self._assign(f"{variable}.__annotations__", annotations, Use("an annotation", user))
        return variable

    def _execute_again(self, value: Any, definition: Definition, namespace: dict[str, Any]) -> str:
        self._assign_annotated(definition.text, namespace, definition.name)
        return super()._execute_again(value, definition, namespace)

    def _assign_annotated(self, definition: ast.AST | str, namespace: dict[str, Any], user: str) -> None:
        """Assign the variables that annotations name. Those of a class's strings are looked up in its module."""
        variables = read_annotated(definition, namespace)
        self._assign_globals(namespace, variables, user)
        for name, value in variables.items():
            self._assign(f"globals()[{name!r}]", value, Use(name, user))


def _get_variables(module: str) -> dict[str, Any]:
    """Return the variables of a module, without importing it. One that is not imported has only its name."""
    return vars(sys.modules.get(module) or ModuleType(str(module)))


def _is_installed(namespace: Any) -> bool:
    """Return whether some variables are those of an installed library, and so the same in every process."""
    module = sys.modules.get(namespace.get("__name__"))
    if module is None or module.__name__ == "__main__" or vars(module) is not namespace:
        return False
    file = namespace.get("__file__")
    return isinstance(file, str) and not is_tracked(os.path.realpath(file))


def _make_function_in(namespace: dict[str, Any]) -> FunctionType:
    """Return an empty function of a notebook or file, for code that finds its place from one."""
    return FunctionType(compile("", str(namespace.get("__file__") or ""), "exec"), namespace)


def _serialize_table(table: Any) -> Any:
    """Return a buffer with a table in Arrow's streaming format."""
    pyarrow = sys.modules["pyarrow"]
    sink = pyarrow.BufferOutputStream()
    with pyarrow.ipc.new_stream(sink, table.schema) as writer:
        writer.write_table(table)
    return sink.getvalue()
