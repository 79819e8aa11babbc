"""The error of a failed check."""


class CheckFailed(AssertionError):
    """A failed check of `workbench.testing`; its attribute ``check`` has the name of the check.

    Parameters
    ----------
    problem : str
        What went wrong. It begins with the part and its line, if a part is at fault.
    check : str
        The name of the check.
    inputs : str
        What the part or the run was given.
    advice : str, optional
        What may mend it.
    """

    def __init__(self, problem: str, check: str, inputs: str, advice: str | None = None) -> None:
        super().__init__(problem, check, inputs, advice)
        self.problem = problem
        self.check = check
        self.inputs = inputs
        self.advice = advice

    def __str__(self) -> str:
        lines = [self.problem, f"  check: {self.check}", f"  input: {self.inputs}"]
        if self.advice is not None:
            lines.append(f"  try:   {self.advice}")
        return "\n".join(lines)
