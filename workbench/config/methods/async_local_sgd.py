"""Asynchronous local SGD with Delayed Nesterov and dynamic local updates."""

from workbench.config.methods._base import ASYNCHRONOUS, Method

METHOD = Method(
    about="each arrival makes a step of Delayed Nesterov; slower learners make fewer local steps",
    paper="2401.09135",
    values={
        **ASYNCHRONOUS,
        "outer": "delayed_nesterov(rate=0.5, momentum=0.5, every=4, spread=0.0)",
        "dynamic_steps": True,
    },
    usual=("max_staleness", "outer"),
    order=100,
)
