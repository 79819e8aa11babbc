"""Refusals of a custom model. Its user should learn of all problems at once, not of one in each attempt."""

from collections.abc import Iterator
from contextlib import contextmanager

from workbench.config import ModelConfig
from workbench.config.registry import UNNAMED, read_part
from workbench.errors import ConfigError


def model_name(config: ModelConfig) -> str:
    """Return what a message calls a model."""
    if not config.custom:
        return config.pretrained or f"the {config.kind}"
    name = read_part(config.custom).name
    return "the model" if name == UNNAMED else name


def model_refusal(line: str) -> ConfigError:
    """Return the error for a model that a run cannot train as it is written."""
    return ConfigError(line, code="conflict", key="model")


class ModelProblems:
    """Collects the problems of a model, for one `ConfigError`."""

    def __init__(self) -> None:
        self._errors: list[ConfigError] = []

    def add(self, line: str) -> None:
        """Add a problem, which is given with its advice."""
        self._errors.append(model_refusal(line))

    @contextmanager
    def collecting(self) -> Iterator[None]:
        """Add the `ConfigError` that ends this context, and go on after it."""
        try:
            yield
        except _SeveralProblems as several:
            self._errors += several.errors
        except ConfigError as error:
            self._errors.append(error)

    def raise_if_any(self) -> None:
        """Raise one `ConfigError` with all problems, numbered. It has the code and the key of the first."""
        if len(self._errors) == 1:
            raise self._errors[0]
        if not self._errors:
            return
        numbered = " ".join(f"({number}) {error}." for number, error in enumerate(self._errors, start=1))
        first = self._errors[0]
        several = _SeveralProblems(f"{len(self._errors)} problems: {numbered}", code=first.code, key=first.key)
        several.errors = self._errors
        raise several


class _SeveralProblems(ConfigError):
    errors: list[ConfigError]
