"""Local SGD."""

from workbench.config.methods._base import LOCAL_SGD, Method

METHOD = Method(
    about="learners average after H steps, and wait for each other",
    paper="1805.09767",
    values=LOCAL_SGD,
    order=40,
)
