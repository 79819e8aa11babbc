"""A traceback in IPython gives the nodes that all syntax trees share a parent, which storing a part must not visit."""

import ast

import optax
import pytest

from workbench.config import registry
from workbench.config.custom_code.as_written import source_of_optimizer


class LibraryTree:
    """Stands for the syntax tree of a library's file, and counts how often it is copied."""

    def __init__(self):
        self.copies = 0

    def __deepcopy__(self, memo):
        self.copies += 1
        return self


@pytest.fixture
def library_tree(monkeypatch):
    tree = LibraryTree()
    shared_load = ast.parse("x", mode="eval").body.ctx
    assert ast.parse("y", mode="eval").body.ctx is shared_load
    monkeypatch.setattr(shared_load, "parent", tree, raising=False)
    return tree


def test_storing_an_optimiser_copies_no_other_tree(library_tree):
    assert registry.custom_part(optax.adamw(0.123)).digest
    assert library_tree.copies == 0


def test_storing_a_lambda_with_its_defaults_copies_no_other_tree(library_tree):
    def scaled_by(factor):
        return optax.scale_by_schedule(lambda count, factor=factor: factor * count)

    texts = [source_of_optimizer(scaled_by(factor), "optimizer") for factor in (0.25, 0.5)]
    assert "factor=0.25" in texts[0] and "factor=0.5" in texts[1]
    assert library_tree.copies == 0
