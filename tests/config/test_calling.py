"""Which parameters of a part get its state and its context."""

import pytest

from workbench.config.calling import ARGUMENTS, call, can_call


@pytest.mark.parametrize(
    ("kind", "function", "expected"),
    [
        ("aggregators", lambda v, w: (v, w), (("v", "w"), None)),
        ("aggregators", lambda v, w, ctx: ctx, ("ctx", None)),
        ("aggregators", lambda v, w, ctx, state: (ctx, state), ("ctx", "state")),
        ("aggregators", lambda v, w, momentum, ctx: (ctx, momentum), ("ctx", "state")),
        ("aggregators", lambda *arguments: list(arguments), (["v", "w", "state"], None)),
        ("weights", lambda steps, tokens, age, half=2: half, (2, None)),
        ("weights", lambda steps, tokens, age, *, state=7: state, (7, None)),
        ("folds", lambda local, update, *, state, ctx=None: (ctx, state), ("ctx", "state")),
        ("folds", lambda local, update, state, ctx, /: (ctx, state), ("ctx", "state")),
        ("topologies", lambda facts: (facts, facts), (("ctx", "ctx"), None)),
        ("topologies", lambda state: state, ("ctx", None)),
        ("topologies", lambda state, ctx: (ctx, state), ("ctx", "state")),
        ("triggers", lambda state: True, (True, "state")),
        ("triggers", lambda state: (True, state), (True, "state")),
    ],
)
def test_a_function_gets_what_it_names(kind, function, expected):
    arguments = ARGUMENTS[kind]
    assert can_call(function, arguments)
    assert call(function, arguments, arguments.inputs, "ctx", "state") == expected


@pytest.mark.parametrize("function", [lambda local: 0, lambda local, update, context: 0])
def test_other_parameters_do_not_fit(function):
    assert not can_call(function, ARGUMENTS["folds"])


def test_the_first_state_is_a_copy_of_the_default():
    def remembering(ctx, state=[]):  # noqa: B006
        state.append(ctx)
        return True, state

    assert [call(remembering, ARGUMENTS["triggers"], (), ctx)[1] for ctx in "ab"] == [["a"], ["b"]]
