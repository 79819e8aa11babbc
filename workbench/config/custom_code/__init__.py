"""The code of custom parts: capturing it as text, trusting that text, and loading it.

The stored text is executed once and compared with the function. A part is refused if another number or text was
assigned to a constant of a module that it imports. An optax optimiser that is passed as an object is stored as the
source of its functions, and has no options. If the function's file has changed since the run, a replay names the file
and uses the stored source.

Every run, arm of an effect and replay executes a part's source anew, so none sees the variables of another. A run warns
at its end if a part has changed a variable of its notebook or file. A standalone learner does so in its own log.
"""
