"""The new state in the result of a loss. It is found by its structure, which is that of a part of the model's tree.

Metrics can have that structure too, and tensors beside ``params`` may be trained. So a value without a name is kept
silently only if the trace shows that it is state. One that may be either is refused, or gets a note.
"""

from collections.abc import Callable, Collection, Iterator, Mapping
from typing import Any, NamedTuple

import jax
import jax.numpy as jnp
import numpy as np

from workbench.models.adapters import PARAMS, Tensors
from workbench.models.name_trees import children_of, keys_of
from workbench.models.refusals import model_refusal
from workbench.models.state_evidence import StateEvidence

type MeasureEvidence = Callable[[tuple[str, ...]], StateEvidence]
"""Function from the names of some tensors to the way in which a training step uses them."""
type _Path = tuple[str, ...]
_STATE_FORM = 'let init return {"params": …, "state": …}, and the loss return loss, {"state": new_state}'


def params_key_of(tree: Any) -> str | None:
    """Return the key of the params in a tree that may have state beside them, or None.

    >>> params_key_of({"params": 1, "state": 2}), params_key_of((1, 2)), params_key_of({"w": 1})
    ('params', '0', None)
    """
    if PARAMS in children_of(tree):
        return PARAMS
    if type(tree) is tuple and len(tree) == 2:  # (params, state)
        return "0"
    return None


class ReturnedState(NamedTuple):
    """The result of a loss, taken apart.

    Attributes
    ----------
    result
        The result without the state.
    arrays
        The new state, by the dotted path of each array in the model's tree.
    notes
        Sentences on the values that may be state or not.
    disputed
        Names of the tensors that such a value fits, and that stay params.
    """

    result: Any
    arrays: Tensors
    notes: list[str]
    disputed: Collection[str] = ()


def split_state(
    result: Any, tree: Any, only_by_name: Collection[str] = (), measure: MeasureEvidence | None = None
) -> ReturnedState:
    """Find the new state in the result of a loss; `ConfigError` for state that cannot be kept or placed.

    Parameters
    ----------
    result
        What the loss has returned. Only a tuple can have more than the loss, which comes first.
    tree
        The params and the state that the loss was given.
    only_by_name
        Keys of the tree whose new values count only if they are returned under that key.
    measure
        Asked about floats that a value without a name fits. Without it, they cannot be params.
    """
    if not isinstance(result, tuple) or len(result) < 2:
        return ReturnedState(result=result, arrays={}, notes=[])
    search = _StateSearch(tree, only_by_name, measure)
    entries = list(result[1:])
    for by_name in (True, False):
        remaining = [search.take(entry, key=None, by_name=by_name) for entry in entries]
        entries = [entry for entry in remaining if entry is not _TAKEN]
    rest = (result[0], *entries) if entries else result[0]
    return ReturnedState(result=rest, arrays=search.arrays, notes=search.notes, disputed=search.disputed)


def find_fitting_values(result: Any, tree: Any, names: Collection[str]) -> Tensors:
    """Return the values in the result of a loss that have the paths and shapes of one part of a tree, by its ``names``.

    If several fit, each name has all of them in a list.
    """
    entries = children_of(tree).items()
    parts = [part for key, child in entries for part in _parts_in((key,), child) if part.names == tuple(names)]
    values: Tensors = {name: [] for name in names}
    for node in _nodes_in(result[1:]):
        leaves = _leaves_by_path(node)
        for part in parts:
            if part.fits({path: leaves[path] for path in part.leaves.keys() & leaves.keys()}):
                for name, path in zip(part.names, part.leaves, strict=True):
                    values[name].append(leaves[path])
    return values


def _nodes_in(tree: Any) -> Iterator[Any]:
    children = tree.values() if isinstance(tree, dict) else children_of(tree).values()  # JAX would sort the keys
    for child in children:
        yield child
        yield from _nodes_in(child)


class _Part(NamedTuple):
    """A node of the model's tree outside its params, with its leaves by their paths in it."""

    path: _Path
    leaves: dict[_Path, Any]

    @property
    def name(self) -> str:
        return ".".join(self.path)

    @property
    def names(self) -> tuple[str, ...]:
        return tuple(".".join((*self.path, *path)) for path in self.leaves)

    @property
    def is_one_array(self) -> bool:
        return () in self.leaves

    @property
    def has_axes(self) -> bool:
        return any(map(np.ndim, self.leaves.values()))

    @property
    def is_float(self) -> bool:
        return all(map(_is_float, self.leaves.values()))

    def fits(self, leaves: dict[_Path, Any]) -> bool:
        """Return whether some leaves have the paths and shapes of this part's."""
        if leaves.keys() != self.leaves.keys():
            return False
        return all(np.shape(leaf) == np.shape(self.leaves[path]) for path, leaf in leaves.items())

    def is_unchanged_in(self, leaves: dict[_Path, Any]) -> bool:
        return all(leaves[path] is leaf for path, leaf in self.leaves.items())


_TAKEN = object()
"""The rest of a value that was all state."""


class _StateSearch:
    """Walks through the result of one call of a loss, and collects its state in `arrays`."""

    def __init__(self, tree: Any, only_by_name: Collection[str], measure: MeasureEvidence | None) -> None:
        self._measure = measure
        self._params_key = params_key_of(tree)
        self._only_by_name = only_by_name
        self._parts: list[_Part] = []
        for key, child in children_of(tree).items():
            if key != self._params_key:
                self._parts += _parts_in((key,), child)
        self._params = _Part((PARAMS,), _leaves_by_path(children_of(tree).get(self._params_key or "")))
        self._named_keys: set[str] = set()
        self.arrays: Tensors = {}
        self.notes: list[str] = []
        self.disputed: set[str] = set()

    def take(self, value: Any, key: str | None, by_name: bool) -> Any:
        """Keep the state in a returned value, and return the rest of it, or `_TAKEN`.

        Parameters
        ----------
        value, key
            The value, and its key if a dict or a named tuple holds it.
        by_name
            Whether to look for the entries of the tree under their own keys, or else for any part that is left.
        """
        if by_name and self._take_named(value, key):
            return _TAKEN
        if not by_name and self._take_bare(value, key):
            return _TAKEN
        if hasattr(value, "_asdict"):
            value = value._asdict()
        if isinstance(value, Mapping):
            return self._take_from_dict(value, by_name)
        if isinstance(value, tuple | list):
            return self._take_from_sequence(value, by_name)
        for child_key, child in children_of(value).items():  # such as a dataclass, which has no metrics
            self.take(child, child_key, by_name)
        return value

    def _take_from_dict(self, entries: Mapping[Any, Any], by_name: bool) -> Any:
        count = len(entries)
        if not by_name:
            entries = self._take_among_metrics(entries)
        remaining = {key: self.take(entry, str(key), by_name) for key, entry in entries.items()}
        rest = {key: entry for key, entry in remaining.items() if entry is not _TAKEN}
        if len(rest) < count:
            rest = {key: entry for key, entry in rest.items() if not self._is_params(entry)}
        return rest or _TAKEN

    def _take_from_sequence(self, entries: Any, by_name: bool) -> Any:
        remaining = [self.take(entry, None, by_name) for entry in entries]
        if all(entry is not _TAKEN for entry in remaining):
            return type(entries)(remaining)
        rest = [entry for entry in remaining if entry is not _TAKEN and not self._is_params(entry)]
        if len(rest) == 1:  # the metrics of (metrics, new_state)
            return rest[0]
        return tuple(rest) or _TAKEN

    def _is_params(self, value: Any) -> bool:
        """Return whether a value beside the state is the params, as where the loss returns the whole tree."""
        return self._params.has_axes and self._params.fits(_leaves_by_path(value))

    def _take_named(self, value: Any, key: str | None) -> bool:
        """Keep a value that has the key of an entry beside ``params``; return whether it was taken."""
        part = next((part for part in self._parts if part.path == (key,)), None)
        if part is None or self._params_key != PARAMS:
            return False
        leaves = _leaves_by_path(value)
        if not leaves:  # as in validation, where nothing is mutable
            return True
        if not part.fits(leaves):
            if key in self._only_by_name:
                return False
            raise model_refusal(
                f"the loss returns {key!r} with another structure or shape than it has in init; return all of it in "
                "the shapes of init, or give a metric another name"
            )
        if part.is_one_array and part.is_float:
            if part.is_unchanged_in(leaves):  # it logs a param
                return False
            if not part.has_axes:
                raise model_refusal(
                    f"the loss returns {key!r}, which init has beside params; to keep it as state, put it into a "
                    f'collection, as in {{"state": {{{key!r}: …}}}}, and to log it, give the metric another name'
                )
        self._named_keys.add(part.path[0])
        self._keep(part, leaves)
        return True

    def _take_bare(self, value: Any, key: str | None) -> bool:
        """Keep a value that has the structure of a part that no name has claimed; return whether it was taken."""
        leaves = _leaves_by_path(value)
        parts = [part for part in self._open_parts() if part.fits(leaves)]
        if () in leaves:  # one array
            parts = [part for part in parts if self._may_be_array_of(part, value, key)]
        if unchanged := [part for part in parts if part.is_unchanged_in(leaves)]:  # as in validation
            parts = unchanged[:1]
            if self._params_key is None or not self._is_evident(parts[0], key):
                return False
        parts = [part for part in parts if part.path[-1] == key] or parts
        if not parts:
            return False
        if not self._is_evident(parts[0], key):
            self._doubt(parts[0], has_keys=key is not None or isinstance(value, Mapping))
            return False
        if not unchanged:
            parts = [part for part in parts if self._acts_as_state(part)]
            if not parts:
                return False
        if self._params_key is None:
            raise model_refusal(f"the loss returns new values of {parts[0].name}, which would be lost; {_STATE_FORM}")
        if len(parts) > 1:
            names = " and ".join(part.name for part in parts[:2])
            raise model_refusal(f"the loss returns a value that fits both {names}; {self._advice_to_name(parts[0])}")
        self._keep(parts[0], leaves)
        return True

    def _take_among_metrics(self, entries: Mapping[Any, Any]) -> Mapping[Any, Any]:
        """Keep the parts whose entries lie among others, as in ``{**new_state, "accuracy": …}``; return the rest."""
        for part in self._open_parts():
            if part.is_one_array or not self._is_evident(part):
                continue
            keys = {path[0] for path in part.leaves}
            candidate = {key: entry for key, entry in entries.items() if key in keys}
            if part.fits(_leaves_by_path(candidate)) and self._take_bare(candidate, None):
                entries = {key: entry for key, entry in entries.items() if key not in keys}
        return entries

    def _open_parts(self) -> list[_Part]:
        closed_keys = {*self._named_keys, *self._only_by_name}
        return [part for part in self._parts if part.path[0] not in closed_keys]

    def _may_be_array_of(self, part: _Part, array: Any, key: str | None) -> bool:
        if part.is_float != _is_float(array):
            return False
        if self._params_key is None:  # among params, only an array with axes under its own name is suspect
            return part.has_axes and part.path == (key,)
        return key is None or part.has_axes  # a number under another name is a metric

    def _is_evident(self, part: _Part, key: str | None = None) -> bool:
        """Return whether a value of a part's structure, under a key, is state and hardly a metric or an output."""
        if part.is_one_array:
            has_other_name = key not in (None, part.name, f"new_{part.name}")
            if has_other_name and part.is_float:  # such as an accuracy for each class, beside a bias for each
                return False
            return part.has_axes and self._params_key == PARAMS
        return part.has_axes or not part.is_float

    def _acts_as_state(self, part: _Part) -> bool:
        """Return whether a part that a value without a name fits is more like state than params; note any doubt."""
        if self._measure is None or not part.is_float:
            return True
        evidence = self._measure(part.names)
        if evidence.is_carried and not evidence.has_grads:
            return True

        # An output or a metric is often computed from a param of its shape, but seldom has the keys of several.
        has_state_form = self._params_key is not None and (not part.is_one_array or part.name == "state")
        if evidence.has_grads and not (evidence.is_carried and has_state_form):
            self._note_trained(part)
            return False
        self.notes.append(
            f"the loss returns a value like {self._label(part)}, and the run keeps it as new state; if it is, "
            f"{self._advice_to_name(part)}; if it is a metric, move {self._label(part)} into params"
        )
        return True

    def _note_trained(self, part: _Part) -> None:
        self.disputed.update(part.names)
        self.notes.append(
            f"the loss returns a value like {self._label(part)}, which is trained as a param; if that value is its new "
            f"state, {self._advice_to_name(part)}"
        )

    def _label(self, part: _Part) -> str:
        if self._params_key == "0" and len(part.path) == 1:
            return "the second entry of init's pair"
        return part.name

    def _doubt(self, part: _Part, has_keys: bool) -> None:
        """Refuse or note a value that fits a part, but may as well be a metric or an output."""
        is_beside_params = self._params_key is not None
        if not is_beside_params and not part.has_axes:  # such as a weight for each term of the loss
            return
        if not part.is_float or (is_beside_params and has_keys and not part.is_one_array):
            raise model_refusal(
                f"the loss returns a value like {self._label(part)}, which may be new state or not; to keep it, "
                f"{self._advice_to_name(part)}, and to log it, give the metric another name"
            )
        self._note_trained(part)

    def _advice_to_name(self, part: _Part) -> str:
        key = part.path[0]
        if self._params_key != PARAMS:
            return _STATE_FORM
        if part.is_one_array and part.is_float and not part.has_axes:
            return f'put it into a collection, as in {{"state": {{"{key}": …}}}}, in init and in the loss'
        return f'return it under its name, as in loss, {{"{key}": new_state}}'

    def _keep(self, part: _Part, leaves: dict[_Path, Any]) -> None:
        for path, leaf in leaves.items():
            name = ".".join((*part.path, *path))
            if leaf is part.leaves[path] and name in self.arrays:
                continue
            earlier = self.arrays.get(name, leaf)
            if earlier is not leaf and earlier is not part.leaves[path]:
                raise model_refusal(f"the loss returns two new values of {name}; {self._advice_to_name(part)}")
            self.arrays[name] = leaf


def _parts_in(path: _Path, node: Any) -> Iterator[_Part]:
    """Yield an entry of the model's tree, and each node in it that is more than one array."""
    if leaves := _leaves_by_path(node):
        yield _Part(path, leaves)
    for key, child in children_of(node).items():
        if children_of(child):
            yield from _parts_in((*path, key), child)


def _leaves_by_path(tree: Any) -> dict[_Path, Any]:
    """Return the leaves of a tree by plain paths, in which a dict equals a FrozenDict, and a tuple a list."""
    if not isinstance(tree, dict):
        return {keys_of(path): leaf for path, leaf in jax.tree.leaves_with_path(tree)}
    # JAX would sort the keys, and those of metrics may be anything.
    return {(str(key), *path): leaf for key, entry in tree.items() for path, leaf in _leaves_by_path(entry).items()}


def _is_float(leaf: Any) -> bool:
    if hasattr(leaf, "dtype"):
        return bool(jnp.issubdtype(leaf.dtype, jnp.floating))
    return isinstance(leaf, float)
