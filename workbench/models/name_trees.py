"""Pytrees whose leaves are the names of a model's tensors. A name is the keys of a path, joined by dots."""

from collections.abc import Collection, Iterable
from typing import Any

import jax

from workbench.errors import ConfigError


def keys_of(path: Iterable[Any]) -> tuple[str, ...]:
    """Return the keys, indices and attributes in a path of `jax.tree` as plain texts."""
    return tuple(jax.tree_util.keystr((key,), simple=True) for key in path)


def name_leaves(tree: Any) -> Any:
    """Return a tree with the name of each leaf in its place; `ConfigError` if two have one name.

    >>> name_leaves({"a": [1.0], "b": 2.0})
    {'a': ['a.0'], 'b': 'b'}
    """
    name_tree = jax.tree.map_with_path(lambda path, _: ".".join(keys_of(path)), tree)
    names = jax.tree.leaves(name_tree)
    if len(set(names)) != len(names):
        raise ConfigError("two tensors have one name; expected different keys")
    return name_tree


def leaves_by_name(name_tree: Any, tree: Any) -> dict[str, Any]:
    """Return the leaves of a tree under the names in another of the same structure."""
    return dict(zip(jax.tree.leaves(name_tree), jax.tree.leaves(tree), strict=True))


def children_of(node: Any) -> dict[str, Any]:
    """Return the entries of any node of a pytree by key, index or attribute; a leaf has none.

    >>> children_of(("x", ["y"]))
    {'0': 'x', '1': ['y']}
    """
    entries = jax.tree.leaves_with_path(node, is_leaf=lambda child: child is not node)
    return {keys_of(path)[0]: child for path, child in entries if path}


def select_leaves(name_tree: Any, selected: Collection[str]) -> Any:
    """Return a tree with only some of its names. A dict loses the other entries, and elsewhere they become None.

    >>> select_leaves({"a": {"x": "a.x"}, "b": ["b.0", "b.1"]}, ["b.1"])
    {'b': [None, 'b.1']}
    """

    def select(node: Any) -> Any:
        if isinstance(node, str):
            return node if node in selected else None
        if type(node) is not dict:
            return jax.tree.map(select, node, is_leaf=lambda child: child is not node)
        entries = {}
        for key, child in node.items():
            entry = select(child)
            was_empty = not jax.tree.leaves(child)
            if was_empty or jax.tree.leaves(entry):
                entries[key] = entry
        return entries

    return select(name_tree)
